"""Decides which work a restore keeps from the database that it replaces. Pure.

If Monday's backup is restored on Wednesday, it doesn't know that Tuesday's runs have happened. So
each job's history continues as in the replaced database, and only its definition goes back.
Cancellations, and requests that haven't started, are undone like other changes.

A job's *cursor* is its first undecided slot. ``own`` is always from the backup, and ``latest`` from
the replaced database.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.domain.database.stored import outline
from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.jobs.edits import reschedules
from everbell.domain.record import Record
from everbell.domain.run import Run
from everbell.domain.runs.keys import is_replacement
from everbell.domain.runs.states import FINAL, STARTED_UNMARKED
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.base import MAX_US
from everbell.domain.schedule.pairing import paired, shared_rhythm
from everbell.domain.work.each_slot import each_slot_counts

_PAIRED_PERIODS = 4
_PAIRED_SLOTS_MAX = 1000


class Continuation(Record, frozen=True, kw_only=True):
    """How a job of the backup continues after the history that the replaced database has."""

    job_id: int
    version: int
    cursor_us: int | None
    decided_from_us: int
    """With ``decided_until_us``, which is exclusive, the slots that were decided since."""
    decided_until_us: int
    versions: tuple[JobVersion, ...] = ()
    """If its slots have changed since: the later versions, and one that restores the job."""
    repeats_until_us: int | None = None
    """The slots from the cursor up to this time stand for runs that had another time."""


def continuation(
    own: Job, latest: Job, versions: Sequence[JobVersion], last_slot_us: int, now_us: int
) -> Continuation:
    """Return how a job continues. ``versions`` are those that the replaced database has.

    If the job was edited since, ``last_slot_us`` is the latest slot that may have run there.
    """
    own_cursor_us = MAX_US if own.next_slot_us is None else own.next_slot_us
    later = [version for version in versions if version.version > own.version]
    states: list[Job | JobVersion] = [latest, *later]
    if not any(_has_other_slots(own, state) for state in states):
        # The backup may be the newer one of the two, so a cursor never moves back.
        cursor_us = max(own_cursor_us, latest.next_slot_us or MAX_US)
        return Continuation(
            job_id=own.id,
            version=own.version,
            cursor_us=None if cursor_us == MAX_US else cursor_us,
            decided_from_us=own_cursor_us,
            decided_until_us=cursor_us,
        )
    if not later:  # the edit is the backup's
        return Continuation(
            job_id=own.id,
            version=own.version,
            cursor_us=own.next_slot_us,
            decided_from_us=0,
            decided_until_us=0,
        )
    unedited = _without_idle_edits(own, versions, last_slot_us)
    return unedited or _after_edits(own, latest, later, now_us)


def _without_idle_edits(
    own: Job, versions: Sequence[JobVersion], last_slot_us: int
) -> Continuation | None:
    """Continue as if the edits hadn't happened, if each slot counts and they left the job idle.

    A typo that made a daily export monthly is a reason to restore, and its days must be caught up.
    """
    schedule = readable_schedule(own)
    cursor_us = own.next_slot_us
    if schedule is None or cursor_us is None:
        return None
    if own.definition.is_one_time or not (own.enabled and each_slot_counts(own.definition)):
        return None

    # Go by times, not numbers: the restore may have given the job a version for its URL.
    ends_us = [*(version.since_us for version in versions[1:]), MAX_US]
    for version, end_us in zip(versions, ends_us, strict=True):
        has_had_slots = max(version.since_us, cursor_us) <= min(end_us, last_slot_us)
        if has_had_slots and _has_other_slots(own, version):
            return None
    return Continuation(
        job_id=own.id,
        version=own.version,
        cursor_us=cursor_us if last_slot_us < cursor_us else schedule.next_us(last_slot_us),
        decided_from_us=cursor_us,
        decided_until_us=last_slot_us + 1,
    )


def _has_other_slots(own: Job, other: Job | JobVersion) -> bool:
    return own.enabled != other.enabled or reschedules(own.definition, other.definition)


def _after_edits(own: Job, latest: Job, later: Sequence[JobVersion], now_us: int) -> Continuation:
    """Return how a job continues that was retimed, disabled or enabled since the backup."""
    # The backup's schedule applies again from where the replaced database has stopped deciding.
    edited_us = later[-1].since_us
    since_us = edited_us
    if latest.enabled:
        since_us = max(edited_us, min(now_us, (latest.next_slot_us or MAX_US) - 1))

    cursor_us = own.next_slot_us
    repeats_until_us = None
    schedule = readable_schedule(own)
    if cursor_us is not None and schedule is not None:
        if not own.definition.is_one_time:
            cursor_us, repeats_until_us = _next_run(schedule, latest, since_us)
        elif latest.enabled and latest.next_slot_us is None:  # it has had its run
            repeats_until_us = cursor_us
    if cursor_us is not None:
        since_us = max(edited_us, min(since_us, cursor_us - 1))

    restored = replace(
        later[-1],
        version=later[-1].version + 1,
        since_us=since_us,
        enabled=own.enabled,
        definition=outline(own.definition),
    )
    return Continuation(
        job_id=own.id,
        version=restored.version,
        cursor_us=cursor_us,
        decided_from_us=min(own.next_slot_us or MAX_US, later[0].since_us),
        decided_until_us=since_us + 1,
        versions=(*later, restored),
        repeats_until_us=repeats_until_us,
    )


def _next_run(schedule: Schedule, latest: Job, since_us: int) -> tuple[int | None, int | None]:
    """Return a retimed job's cursor in the backup's ``schedule``, and its ``repeats_until_us``.

    Suppose that a daily job was moved from 05:00 to 02:00, and is restored at 03:00. Its next run
    is tomorrow's, so today's 05:00 would be a repeat.
    """
    first_us = schedule.next_us(since_us)
    edited = readable_schedule(latest)
    if first_us is None or edited is None:
        return first_us, None
    next_us = latest.next_slot_us if latest.enabled else edited.next_us(since_us)
    rhythm = shared_rhythm(edited, schedule, since_us)
    if next_us is None or rhythm is None:
        return first_us, None

    margin_us = _PAIRED_PERIODS * rhythm.period_us
    edited_slots, own_slots = (
        times.slots_us(next_us - margin_us, _PAIRED_SLOTS_MAX, next_us + margin_us)
        for times in (edited, schedule)
    )
    same_run_us = paired(edited_slots, own_slots, rhythm).get(next_us, first_us)
    if same_run_us <= first_us:
        return same_run_us, None
    return first_us, same_run_us - 1


def has_started(run: Run) -> bool:
    """Return whether a run may have done some of its work."""
    return run.started_us is not None or run.attempt > 1 or run.state in STARTED_UNMARKED


def is_kept(latest: Run, own: Run | None, job: Continuation) -> bool:
    """Return whether the restored database gets a run; ``own`` None = the backup lacks it."""
    if own is not None:
        knows_more = (own.state in FINAL and has_started(own)) or own.attempt > latest.attempt
        return has_started(latest) and not knows_more
    # Without the followers of a run, the rest of its chain would be lost.
    if has_started(latest) or latest.parent:
        return True
    if latest.key.is_planned:
        return job.decided_from_us <= latest.key.slot_us < job.decided_until_us
    # A moved run stays moved, because its slot may have been skipped for it by now.
    return is_replacement(latest.key) and latest.state == "queued"
