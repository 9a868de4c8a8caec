"""Leaves out of a job's answer what an earlier command line would refuse in `export`."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any

import msgspec

from everbell.domain.cluster.formats import IN_EVERY_ANSWER, fields_of
from everbell.domain.job import Definition, Record
from everbell.shapes.forms import public_name
from everbell.shapes.job import JobOut
from everbell.shapes.reading import structs_in

_BEFORE_1_0 = "everbell-cli/0."


def for_reader(shown: JobOut, definition: Definition, user_agent: str) -> Any:
    """Return a job without the unused fields that are newer than the program that reads it."""
    known = 0 if user_agent.startswith(_BEFORE_1_0) else IN_EVERY_ANSWER
    if not _has_newer_parts(known):
        return shown
    body = msgspec.to_builtins(shown)
    _drop_unused(body, definition, known)
    for action in filter(None, (body["action"], body["check"]) if not known else ()):
        if action.get("format") == "everbell":  # unknown to the first of the two releases
            del action["format"]
    return body


@cache
def _has_newer_parts(known: int) -> bool:
    """Return whether there is anything to do; ``JobOut`` omits its own newer fields."""
    return any(field.format > known for kind in _parts(Definition) for field in fields_of(kind))


def _parts(kind: type[Record]) -> Iterator[type[Record]]:
    for field in msgspec.structs.fields(kind):
        for part in structs_in(field.type):
            if issubclass(part, Record):
                yield from (part, *_parts(part))


def _drop_unused(body: dict[str, Any], record: Record, known: int) -> None:
    for field in fields_of(type(record)):
        key = field.key if field.key in body else public_name(field.name)
        value, shown = getattr(record, field.name), body.get(key)
        if field.format > known and value == field.default:
            body.pop(key, None)
        elif isinstance(value, Record) and shown:
            _drop_unused(shown, value, known)
        elif isinstance(value, tuple) and shown:
            for item, shown_item in zip(value, shown, strict=False):
                if isinstance(item, Record):
                    _drop_unused(shown_item, item, known)
