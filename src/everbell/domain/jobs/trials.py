"""Recognizes edits that only tried a job, or that had a typo. Pure.

At 15:00, a user sets a 23:00 backup to 15:02, watches it, and sets it back. That run is a *trial*,
and must not count as tonight's. Another user types 13:00 for 03:00, and corrects that a minute
later. In both cases, the last edit is compared with the schedule from before the first one, the
*settled* schedule.
"""

from typing import NamedTuple

from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.edited_job import Moment
from everbell.domain.jobs.edits import with_schedule_of
from everbell.domain.jobs.importers import is_importer
from everbell.domain.times import HOUR_US, MINUTE_US
from everbell.domain.work.each_slot import each_slot_counts

JUST_SET_US = 15 * MINUTE_US
"""A trial runs, and a typo is corrected, within this time after the schedule was set."""
CHANGED_AGAIN_US = HOUR_US
"""A run is only a trial if the schedule changes again within this time after it."""


class Settled(NamedTuple):
    """A job with its settled schedule, and when trials or typos replaced that schedule."""

    job: Job | None
    """None = the job has had nothing but trials and typos since its creation."""
    until_us: int


def settled(moment: Moment) -> Settled:
    """Return the job as it was before the trials and typos that a new time now ends."""
    versions = moment.past.versions
    result = Settled(moment.job, moment.now_us)
    for position, version in reversed(list(enumerate(versions))):
        earlier = versions[position - 1].definition if position else None
        if earlier is not None and not sets_other_time(earlier, version.definition):
            continue
        if not _is_passing(moment, version.since_us, result.until_us):
            break
        job = None if earlier is None else with_schedule_of(moment.job, earlier)
        result = Settled(job, version.since_us)
    return result


def sets_other_time(old: Definition, new: Definition) -> bool:
    """Return whether an edit changes the written time. A new holiday, for example, doesn't."""
    return (old.active_schedule, old.timezone) != (new.active_schedule, new.timezone)


def _is_passing(moment: Moment, set_us: int, replaced_us: int) -> bool:
    """Return whether the schedule of this time was a typo, or had only trials."""
    if any(set_us <= at_us <= replaced_us for at_us in moment.past.skip_times):
        return False  # a person who skips or moves one of its runs means that schedule
    slots_us = [at_us for at_us in moment.past.rows if set_us < at_us <= replaced_us]
    if not slots_us:
        return replaced_us - set_us <= JUST_SET_US
    is_quick = max(slots_us) - set_us <= JUST_SET_US
    is_undone_soon = replaced_us - min(slots_us) <= CHANGED_AGAIN_US
    return is_quick and is_undone_soon and may_run_again(moment.job.definition)


def may_run_again(definition: Definition) -> bool:
    """Return whether a job may run twice for one day, after a trial or a failure.

    If each slot has to run, the first run has done that slot's work, or is listed for a retry. An
    import only sets ``at_most_once`` because cron repeats nothing after a crash.
    """
    is_repeatable = definition.delivery == "at_least_once" or is_importer(definition.owner)
    return is_repeatable and not each_slot_counts(definition)
