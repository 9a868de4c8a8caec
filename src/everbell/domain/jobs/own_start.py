"""The ``starting`` that any job can have in its schedule: ``every 30 hours starting 2027-03-27``.

A schedule from run time can have ``starting`` and ``until`` after any text (see ``own_bounds``).
"""

from msgspec.structs import replace

from everbell.domain.errors import ScheduleError
from everbell.domain.jobs.actions import CommandAction, PythonAction
from everbell.domain.jobs.compiled_schedule import with_own_bounds
from everbell.domain.jobs.definition import Definition
from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.intervals import EverySchedule
from everbell.domain.schedule.own_bounds import split_bounds
from everbell.domain.schedule.phrases import counts_from_start


def is_from_run_time(definition: Definition) -> bool:
    """Return whether a program has added this job with ``JOB.schedules.set``, while it was running.

    ``action.of`` then names the job to which the program added the schedule.
    """
    return isinstance(definition.action, PythonAction) and bool(definition.action.of)


def takes_start(times: str) -> bool:
    """Return whether ``starting`` may follow a text: it is an interval, or counts from a start.

    Other texts would mislead: ``monthly starting 2027-03-15`` reads like the 15th, not the 1st.
    """
    try:
        core, _ = parse_schedule(times, start_us=0).core()
    except ScheduleError:
        return False
    return isinstance(core, EverySchedule) or counts_from_start(times)


def has_own_start(text: str) -> bool:
    """Return whether a text has a ``starting`` that any job may have, and no ``until``."""
    bounds = split_bounds(text)
    return bool(bounds.starting) and not bounds.until and takes_start(bounds.times)


def with_own_start(
    text: str,
    timezone: str,
    *,
    anchor_us: int | None,
    start_us: int | None,
    end_us: int | None = None,
    first_day: int | None = None,
) -> Definition:
    """Return a stand-in job for a preview, with ``starting`` moved from its text into its fields.

    Raises ScheduleError.
    """
    job = Definition(name="", action=CommandAction(argv=()), schedule=text, timezone=timezone)
    job = replace(job, anchor_us=anchor_us, start_us=start_us, end_us=end_us, first_day=first_day)
    return with_own_bounds(job) if has_own_start(text) else job
