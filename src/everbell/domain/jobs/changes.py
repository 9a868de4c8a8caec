"""Compares two definitions field by field."""

from __future__ import annotations

import difflib
import json
import shlex
from typing import Any, TypeVar

import msgspec
from msgspec.structs import fields, replace

from everbell.domain.job import INTERNAL, Definition, Record

R = TypeVar("R", bound=Record)
# Compared as a whole, because its structure is up to the target.
_WHOLE = frozenset({"data"})
COMPARED_LINES = 2000
"""Longer values are shown as replaced completely, because comparing them takes too long."""
SHOWN_LINES = 400


class FieldChange(msgspec.Struct, frozen=True, kw_only=True):
    """A field with its value before and after, as plain JSON values.

    ``path`` leads to the field in the definition, such as ``("action", "env", "PATH")``. None = the
    field doesn't exist.
    """

    path: tuple[str, ...]
    before: Any
    after: Any


def field_changes(before: Definition, after: Definition) -> tuple[FieldChange, ...]:
    """Return the fields that differ, in the order of the definition."""
    found: list[FieldChange] = []
    internal = {name: getattr(before, name) for name in INTERNAL}
    old, new = (msgspec.to_builtins(replace(it, **internal)) for it in (before, after))
    _compare((), old, new, found)
    return tuple(found)


def _compare(path: tuple[str, ...], before: Any, after: Any, found: list[FieldChange]) -> None:
    if before == after:
        return
    inside = isinstance(before, dict) and isinstance(after, dict)
    if not inside or path[:1] in {(name,) for name in _WHOLE} or _other_kind(before, after):
        found.append(FieldChange(path=path, before=before, after=after))
        return
    for name in dict.fromkeys((*before, *after)):
        _compare((*path, name), before.get(name), after.get(name), found)


def _other_kind(before: dict[str, Any], after: dict[str, Any]) -> bool:
    return bool(before.get("kind") != after.get("kind"))


def undone(now: R, before: R, after: R) -> R:
    """Return a record without one earlier change; what was changed elsewhere since stays."""
    back = {}
    for name in (it.name for it in fields(now)):
        current, old, new = (getattr(it, name) for it in (now, before, after))
        if old != new:
            has_parts = isinstance(old, Record) and type(current) is type(old) is type(new)
            back[name] = undone(current, old, new) if has_parts else old
    return replace(now, **back)


def difference(field: str, before: Any, after: Any) -> list[str]:
    """Return the lines that differ between two values, each after ``-``, ``+`` or a space."""
    old, new = _lines(field, before), _lines(field, after)
    if old == new or max(len(old), len(new)) > COMPARED_LINES:
        found = [*(f"-{it}" for it in old), *(f"+{it}" for it in new)]
    else:
        hunks = list(difflib.unified_diff(old, new, n=2, lineterm=""))[3:]
        found = [" …" if it.startswith("@@") else it for it in hunks]
    if (more := len(found) - SHOWN_LINES) > 0:
        found[SHOWN_LINES:] = [f" … and {more} more lines"]
    return found


def _lines(field: str, value: Any) -> list[str]:
    if value is None:
        return []
    if field in {"action", "check"} and isinstance(value, dict):
        given = ((name, it) for name, it in value.items() if it)
        return [f"{name}: {line}" for name, it in given for line in _lines(name, it)]
    if field.rpartition(".")[2] == "argv" and isinstance(value, list | tuple):
        value = shlex.join(value)
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if not isinstance(value, str) or field == "data":
        value = json.dumps(value, ensure_ascii=False, indent=2 if field == "data" else None)
    text: str = value
    return text.removesuffix("\n").split("\n")
