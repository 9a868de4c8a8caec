"""Leaves out of a job's answer what an earlier command line would refuse in `export`."""

from __future__ import annotations

from typing import Any

import msgspec

from everbell.domain.cluster.formats import FORMAT, IN_EVERY_ANSWER, VERSIONS, fields_of
from everbell.domain.job import Definition, Record
from everbell.shapes.forms import public_name
from everbell.shapes.job import JobOut

_COMMAND_LINE = "everbell-cli/"


def reader_format(user_agent: str, own_version: str) -> int:
    """Return the format that a program can read. Only command lines refuse what they don't know."""
    if user_agent == _COMMAND_LINE + own_version:
        return FORMAT
    found = (n for n, it in enumerate(VERSIONS) if user_agent.startswith(_COMMAND_LINE + it))
    return next(found, FORMAT)


def for_reader(shown: JobOut, definition: Definition, known: int) -> Any:
    """Return a job without its unused newer fields, and without the choices after ``known``."""
    body = msgspec.to_builtins(shown)
    _drop_newer(body, definition, known)
    for action in filter(None, (body["action"], body["check"]) if not known else ()):
        if action.get("format") == "everbell":  # unknown to the first of the two releases
            del action["format"]
    return body


def _drop_newer(body: dict[str, Any], record: Record, known: int) -> None:
    always_shown = min(known, IN_EVERY_ANSWER)
    for field in fields_of(type(record)):
        value = getattr(record, field.name)
        is_unused = field.format > always_shown and value == field.default
        if not (is_unused or (value and isinstance(value, (Record, tuple)))):
            continue
        key = field.key if field.key in body else public_name(field.name)
        shown = body.get(key)
        if is_unused:
            body.pop(key, None)
        elif isinstance(value, Record) and shown:
            _drop_newer(shown, value, known)
        elif field.choices and isinstance(value, tuple) and shown:
            body[key] = field.known_choices(value, known)
        elif isinstance(value, tuple) and shown:
            for item, shown_item in zip(value, shown, strict=False):
                if isinstance(item, Record):
                    _drop_newer(shown_item, item, known)
