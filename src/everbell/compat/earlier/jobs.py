"""Gives jobs of earlier releases the meaning that they had there."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from everbell.domain.job import Action, CommandAction, Definition, Job, ScriptAction


def with_earlier_leftovers(job: Job) -> Job:
    """Return a job whose processes end as before version 1.0, unless it has chosen otherwise."""
    if job.definition.leftovers is not None or job.quarantined:
        return job
    return replace(job, definition=replace(job.definition, leftovers="stop_group"))


def with_directory(definition: Definition, directory: str) -> Definition:
    """Return a job whose commands run in ``directory`` if they have none: it was the node's."""

    def placed(action: Action) -> Action:
        if isinstance(action, CommandAction | ScriptAction) and action.cwd is None:
            return replace(action, cwd=directory)
        return action

    check = None if definition.check is None else placed(definition.check)
    return replace(definition, action=placed(definition.action), check=check)


def with_first_defaults(body: Any) -> Any:
    """Return the body of a job with the defaults that have changed since."""
    if not isinstance(body, dict):
        return body
    fields = {"misfire": {}, **body}
    if isinstance(fields["misfire"], dict):
        fields["misfire"] = {"window": 3600, **fields["misfire"]}
    for name in ("action", "check"):
        action = fields.get(name)
        if isinstance(action, dict) and action.get("kind") == "script":
            fields[name] = {"interpreter": "sh", **action}
    return fields
