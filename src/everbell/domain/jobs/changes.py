"""Compares two definitions field by field, undoes such a change, and shows it as a text diff."""

import difflib
import json
import operator
import shlex
from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec import to_builtins
from msgspec.structs import replace

from everbell.domain.jobs.definition import INTERNAL, Definition
from everbell.domain.json_values import is_same_json
from everbell.domain.record import Record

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


def changed_fields[R: Record](before: R, after: R) -> list[str]:
    """Return the names of the fields that differ between two records of one type."""
    json_fields = getattr(before, "JSON_FIELDS", ())
    names = []
    for name in before.__struct_fields__:
        is_same = is_same_json if name in json_fields else operator.eq
        if not is_same(getattr(before, name), getattr(after, name)):
            names.append(name)
    return names


def field_changes(before: Definition, after: Definition) -> tuple[FieldChange, ...]:
    """Return the fields that differ, in the order of the definition."""
    changes = _record_changes((), before, after)
    return tuple(change for change in changes if change.path[0] not in INTERNAL)


def _record_changes[R: Record](path: tuple[str, ...], before: R, after: R) -> Iterator[FieldChange]:
    stored_names = dict(zip(before.__struct_fields__, before.__struct_encode_fields__, strict=True))
    for name in changed_fields(before, after):
        place = (*path, stored_names[name])
        yield from _changes(place, getattr(before, name), getattr(after, name))


def _changes(path: tuple[str, ...], before: Any, after: Any) -> Iterator[FieldChange]:
    """Yield the parts that differ between two values, which are known to differ."""
    if isinstance(before, Record) and type(before) is type(after):
        yield from _record_changes(path, before, after)
    # A job's data is one value, because its structure is up to the target.
    elif path != ("data",) and _have_comparable_keys(before, after):
        for key in dict.fromkeys((*before, *after)):
            if not is_same_json(before.get(key), after.get(key)):
                yield from _changes((*path, key), before.get(key), after.get(key))
    else:
        yield FieldChange(path=path, before=to_builtins(before), after=to_builtins(after))


def _have_comparable_keys(before: Any, after: Any) -> bool:
    """Return whether two values are tables whose changes can be listed key by key."""
    if not (isinstance(before, dict) and isinstance(after, dict)):
        return False
    # In a change, None means a missing key. So it can't show that a key with null came or went.
    # Check each key that only one side has, with its value from that side.
    return all(before.get(key, after.get(key)) is not None for key in before.keys() ^ after.keys())


def undone[R: Record](now: R, before: R, after: R) -> R:
    """Return a record without one earlier change; what was changed elsewhere since stays."""
    restored = {}
    for name in changed_fields(before, after):
        current, old, new = (getattr(record, name) for record in (now, before, after))
        is_same_type = type(current) is type(old) is type(new)
        if is_same_type and isinstance(old, Record):
            restored[name] = undone(current, old, new)
        elif is_same_type and isinstance(old, dict) and name != "data":  # data is one value
            restored[name] = _undone_table(current, old, new)
        else:
            restored[name] = old
    return replace(now, **restored)


def _undone_table(now: dict[str, Any], before: dict[str, Any], after: dict[str, Any]) -> Any:
    """Return a table, such as the variables, with the earlier values of the keys that changed."""
    added = after.keys() - before.keys()
    table = {key: value for key, value in now.items() if key not in added}
    for key, value in before.items():
        was_changed = key not in after or not is_same_json(value, after[key])
        if was_changed:
            table[key] = value
    return table


def difference(field: str, before: Any, after: Any) -> list[str]:
    """Return the lines that differ between two values, each after ``-``, ``+`` or a space."""
    old = _lines(field, before)
    new = _lines(field, after)
    # Different values can have the same lines, such as 1 and "1". Their diff would be empty.
    if old == new or max(len(old), len(new)) > COMPARED_LINES:
        lines = [*(f"-{line}" for line in old), *(f"+{line}" for line in new)]
    else:
        # The first three lines are the names of the two files, and the first hunk's position.
        hunks = list(difflib.unified_diff(old, new, n=2, lineterm=""))[3:]
        lines = [" …" if line.startswith("@@") else line for line in hunks]
    if (more := len(lines) - SHOWN_LINES) > 0:
        lines[SHOWN_LINES:] = [f" … and {more} more lines"]
    return lines


def _lines(field: str, value: Any) -> list[str]:
    if value is None:
        return []
    if field in {"action", "check"} and isinstance(value, dict):
        set_fields = ((name, inner) for name, inner in value.items() if inner)
        return [f"{name}: {line}" for name, inner in set_fields for line in _lines(name, inner)]
    if field.rpartition(".")[2] == "argv" and isinstance(value, list | tuple):
        value = shlex.join(value)
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if not isinstance(value, str) or field == "data":
        value = json.dumps(value, ensure_ascii=False, indent=2 if field == "data" else None)
    text: str = value
    return text.removesuffix("\n").split("\n")
