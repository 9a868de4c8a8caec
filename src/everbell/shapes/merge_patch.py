"""Merges a patch into the body of a job: RFC 7396, with rules for data and actions."""

from collections.abc import Mapping
from typing import Any

Body = dict[str, Any]

_ACTIONS = ("action", "check")
_PROCESS_KINDS = ("command", "script")
_PROCESS_FIELDS = ("user", "cwd", "env", "umask", "keep_background")
"""What stays when a command becomes a script, or the reverse. They say how the process starts."""


class Whole(dict[str, Any]):
    """A table in a patch that replaces the stored one, as a form's field with all variables does.

    Nulls in it are values. JSON has no way to write this.
    """


def merged_job(stored: Body, patch: Body) -> Body:
    """Return a job's body with a patch.

    Null removes a field, and tables are merged key by key. ``data`` is replaced as a whole, and so
    is an action of another kind, except for the fields that commands and scripts share.
    """
    new_actions = {
        name: _of_new_kind(stored.get(name) or {}, patch[name])
        for name in _ACTIONS
        if changes_kind(stored.get(name), patch.get(name))
    }
    return _merged(stored, patch | new_actions)


def changes_kind(stored_action: Body | None, action_patch: Any) -> bool:
    """Return whether a patch, which isn't validated yet, gives an action another kind."""
    if not isinstance(action_patch, dict):
        return False
    stored_kind = None if stored_action is None else stored_action["kind"]
    return action_patch.get("kind", "") not in ("", stored_kind)


def _of_new_kind(stored_action: Body, action_patch: Body) -> Whole:
    if isinstance(action_patch, Whole):
        return action_patch
    if stored_action.get("kind") in _PROCESS_KINDS and action_patch["kind"] in _PROCESS_KINDS:
        shared = {name: stored_action[name] for name in _PROCESS_FIELDS}
        return Whole(_merged(shared, action_patch))
    return Whole({name: value for name, value in action_patch.items() if value is not None})


def _merged(stored: Mapping[str, Any], patch: Mapping[str, Any]) -> Body:
    merged = dict(stored)
    for name, value in patch.items():
        if value is None:
            merged.pop(name, None)
        elif isinstance(value, Whole):
            merged[name] = dict(value)
        elif name == "data" or not isinstance(value, dict):
            merged[name] = value
        else:
            inner = merged.get(name)
            merged[name] = _merged(inner if isinstance(inner, dict) else {}, value)
    return merged
