"""Adds what generated schemas lack: older names, partial bodies, and rules of fields."""

from __future__ import annotations

from typing import Any

from everbell import compat
from everbell.shapes.job import JobIn
from everbell.shapes.ledger import ApplyIn
from everbell.shapes.records import HoldIn

OLDER_JOB = "OlderJobIn"
JOB_PATCH = "JobPatch"
REF = "#/components/schemas/{name}"

HEADER_SHAPES: dict[str, dict[str, Any]] = {
    "idempotency-key": {
        "type": "string",
        "minLength": 1,
        "maxLength": 255,
        "pattern": "^[!-~]([ -~]*[!-~])?$",
    },
    "if-match": {"type": "string", "pattern": '^(\\*|(W/)?("[0-9A-Za-z]{1,64}"|[0-9]{1,18}))$'},
    "last-event-id": {"type": "string", "pattern": "^([0-9]{1,7}-)?[0-9]{1,18}$"},
}
"""JSON schemas of the request headers that operations take."""


EVENT: dict[str, Any] = {
    "type": "object",
    "description": "One server-sent event: output, end, or error.",
    "properties": {
        "event": {"enum": ["output", "end", "error"]},
        "id": {"type": "string"},
        "data": {"type": "string"},
    },
}
"""The shape of one server-sent event."""


def _open_durations(schema: Any) -> None:
    """Allow texts for all durations in ``schema``, because the Python type only allows numbers."""
    if isinstance(schema, list):
        for one in schema:
            _open_durations(one)
    elif isinstance(schema, dict):
        if schema.get("format") == "everbell-duration":
            schema |= {"type": ["number", "string"], "pattern": r"^\d{1,6}(ms|s|m|h|d|w)$"}
        for one in schema.values():
            _open_durations(one)


def complete(components: dict[str, Any]) -> None:
    """Add to the generated components what only this module knows."""
    _open_durations(components)
    components[OLDER_JOB] = {
        "title": OLDER_JOB,
        **compat.job_schema(components[JobIn.__name__]["properties"]),
    }
    components[JOB_PATCH] = _job_patch(components[JobIn.__name__])
    _targets(components[HoldIn.__name__])
    components[ApplyIn.__name__]["properties"]["jobs"]["items"] = job_bodies()


def job_bodies() -> dict[str, Any]:
    """Return the schema of one job, with native or older names."""
    return {"anyOf": [_ref(JobIn.__name__), _ref(OLDER_JOB)]}


def jobs_body() -> dict[str, Any]:
    """Return the schema of one job or an array of them."""
    many: dict[str, Any] = {"type": "array", "items": job_bodies()}
    return {"anyOf": [*job_bodies()["anyOf"], many]}


def patch_body() -> dict[str, Any]:
    """Return the schema of a change to a job."""
    return _ref(JOB_PATCH)


def _ref(name: str) -> dict[str, Any]:
    return {"$ref": REF.format(name=name)}


def _job_patch(native: dict[str, Any]) -> dict[str, Any]:
    properties: dict[str, Any] = {
        name: {"anyOf": [shape, {"type": "null"}]} for name, shape in native["properties"].items()
    }
    # The action is merged, so it only needs the changed fields if its kind stays the same.
    properties["action"] = {"type": "object", "description": "Merged into the action."}
    properties["name"] = native["properties"]["name"]
    # A job can't move to another project.
    del properties["project"]
    return {
        "title": JOB_PATCH,
        "description": "Changes to a job; null restores the default. Read-only names that a"
        " response shows are ignored.",
        "type": "object",
        "properties": properties,
        "additionalProperties": False,
    }


def _targets(hold: dict[str, Any]) -> None:
    nothing: dict[str, Any] = {"type": "null"}
    hold["anyOf"] = [
        {"properties": {"scope": {"const": "all"}, "target": nothing, "project": nothing}},
        {
            "properties": {
                "scope": {"enum": ["project", "job"]},
                "target": {"type": ["integer", "string"]},
            },
            "required": ["target"],
        },
    ]
