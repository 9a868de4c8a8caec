"""How each caller gives the start that counted days and weeks require.

The parser advises ``IN_FIELD``. An interface with another spelling replaces that in its hints.
"""

from __future__ import annotations

from everbell.domain.errors import UserError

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


def reworded(hint: str, advice: str) -> str:
    """Return a hint with ``advice`` as the way to give a start. Other hints stay as they are."""
    # Django declares its jobs through the Python interface, which has reworded the hint already.
    return hint.replace(IN_PYTHON, advice).replace(IN_FIELD, advice)


def reword_error(error: UserError, advice: str) -> None:
    """Change the hints of an error and of its problems, as ``reworded`` does."""
    error.hint = reworded(error.hint, advice)
    for problem in error.problems:
        problem.hint = reworded(problem.hint, advice)
