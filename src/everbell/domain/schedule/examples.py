"""Recognizes schedules whose times differ for each job, because they have ``H`` or ``~``. Pure."""

import re

from msgspec.structs import replace

from everbell.domain.errors import ScheduleError
from everbell.domain.schedule.explain import Explanation
from everbell.domain.schedule.parse import parse_schedule

_MAY_VARY = re.compile(r"(?<![A-Za-z0-9])[hH](?![A-Za-z])|~")
_SAMPLES = 16
"""With this many made-up jobs, even an ``H`` with two possible values takes both."""
EXAMPLE_WARNING = "these times are only an example: each job has its own values for `H` and `~`"


def varies_by_job(text: str) -> bool:
    """Return whether the times of a schedule depend on the job's uuid."""
    if not _MAY_VARY.search(text):
        return False
    try:
        first, *others = (parse_schedule(text, hash_key=str(key)) for key in range(_SAMPLES))
    except ScheduleError:
        return False
    return any(other.core()[0].rule() != first.core()[0].rule() for other in others)


def without_job(explanation: Explanation, text: str) -> Explanation:
    """Return the explanation of a schedule that no job has, with a warning if that matters."""
    if not varies_by_job(text):
        return explanation
    return replace(explanation, warnings=(EXAMPLE_WARNING, *explanation.warnings))
