"""How each caller gives the start that counted days and weeks require.

The parser advises ``IN_FIELD``. An interface with another spelling calls ``advise``.
"""

from __future__ import annotations

from everbell.domain.errors import EverbellError, ScheduleError, UserError

# A Monday in the past, so that a job whose author copies it doesn't wait for its start.
_DATE = "2026-01-05"

IN_FIELD = f'set `start_at` to `"{_DATE}"`'
IN_OPTION = f"add `--start-at {_DATE}`"
IN_FORM = f'enter `{_DATE}` as "Not before", under "Start and end"'
IN_PYTHON = f'declare the job with `start="{_DATE}"`'
# `schedules.set` passes each keyword argument on to the function, including `start`.
IN_PARENT = f"{IN_PYTHON}, not in the call of `set`; all of its schedules count from that date"
IN_SETTINGS = f'add `"start": "{_DATE}"` to the job\'s entry in SCHEDULED_JOBS'
IN_COMMAND_CLASS = (
    f'replace ScheduledJob, which has no start, with an entry in SCHEDULED_JOBS that has "command",'
    f' "schedule" and `"start": "{_DATE}"`'
)


def hint(wanted_start: str, advice: str) -> str:
    """Return the hint for a schedule that lacks its start."""
    return f"give {wanted_start} as a constant date: for example, {advice}"


def advise(error: EverbellError, advice: str) -> None:
    """Put ``advice`` into the hints of an error and its problems that are about a missing start."""
    if isinstance(error, ScheduleError) and error.wanted_start:
        error.hint = hint(error.wanted_start, advice)
    problems = error.problems if isinstance(error, UserError) else ()
    for problem in problems:
        if problem.wanted_start:
            problem.hint = hint(problem.wanted_start, advice)
    if problems and problems[0].wanted_start:
        error.hint = problems[0].hint


def reworded(text: str, advice: str) -> str:
    """Return a hint of the API with ``advice`` as the way to give a start.

    A response has only the code ``invalid_schedule``, so nothing but its text shows the cause.
    """
    return text.replace(IN_FIELD, advice)


def advise_parent(error: ScheduleError) -> None:
    """Advise a start on the job of a schedule. Later calls of ``advise`` keep this advice."""
    advise(error, IN_PARENT)
    error.wanted_start = ""
    for problem in error.problems:
        problem.wanted_start = ""
