"""Names and values of a job's fields that the first release accepted."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any

from everbell.compat import pgeu, scheduler0
from everbell.compat.names import JobField


def _http_only(value: Any) -> None:
    if value not in ("http", "webhook_url"):
        raise ValueError("must be 'http'")


_EXECUTION_TYPE = JobField("", _http_only, {"enum": ["http", "webhook_url"]})
_SAME_AS = {
    "callbackUrl": "callback_url",
    "projectUuid": "project_uuid",
    "projectUUID": "project_uuid",
    "project_id": "projectId",
    "retry_max": "retryMax",
    "timezone_offset": "timezoneOffset",
}

JOB_FIELDS = {
    **{name: scheduler0.JOB_FIELDS[other] for name, other in _SAME_AS.items()},
    "execution_type": _EXECUTION_TYPE,
    "executionType": _EXECUTION_TYPE,
    "interpreter": JobField("action/interpreter", schema={"type": "string"}),
    "times": pgeu.JOB_FIELDS["override_times"]._replace(ours="schedule"),
    "interval": pgeu.JOB_FIELDS["override_interval"]._replace(ours="schedule"),
}


def in_later_types(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return a job's body with numbers and booleans that were given as text, as in a form."""
    found = dict(body)
    if isinstance(repeat := found.get("repeat"), str):
        found["repeat"] = {"true": True, "false": False}.get(repeat.lower(), repeat)
    if isinstance(frequency := found.get("frequency"), str):
        with contextlib.suppress(ValueError):
            found["frequency"] = float(frequency)
    for name in ("times", "override_times"):
        if isinstance(times := found.get(name), list) and all(isinstance(t, str) for t in times):
            found[name] = ",".join(times)
    if not found.get("interpreter"):
        found.pop("interpreter", None)
    return found
