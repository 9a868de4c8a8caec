"""The short forms of a job's fields, such as ``retry: 3``. Files and the API accept the same."""

import re
from typing import Any

_WHOLE_NUMBER = re.compile(r"-?\d{1,9}")


def with_long_forms(job: dict[str, Any]) -> dict[str, Any]:
    """Return a job, which isn't validated yet, with a table in place of each short form."""
    expanded = dict(job)

    retry = job.get("retry")
    if type(retry) in {int, str} and _WHOLE_NUMBER.fullmatch(str(retry)):
        expanded["retry"] = {"max": int(str(retry))}

    misfire = job.get("misfire")
    if isinstance(misfire, str):
        expanded["misfire"] = {"policy": misfire}

    needs = job.get("needs")
    if isinstance(needs, str):
        expanded["needs"] = {"jobs": [needs]}
    elif isinstance(needs, list):
        expanded["needs"] = {"jobs": needs} if needs else None

    # As a string, a number is refused for its missing unit, which says more than its type would.
    max_memory = job.get("max_memory")
    if type(max_memory) in {int, float}:
        expanded["max_memory"] = str(max_memory)
    return expanded
