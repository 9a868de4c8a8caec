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
    for number, version in enumerate(VERSIONS):
        if user_agent.startswith(_COMMAND_LINE + version):
            return number
    return FORMAT


def for_reader(shown: JobOut, definition: Definition, known_format: int) -> Any:
    """Return a job without its unused newer fields, and without choices after ``known_format``."""
    body = msgspec.to_builtins(shown)
    _drop_newer(body, definition, known_format)
    if known_format == 0:
        # Two releases have this format, and the first doesn't know an action's `format`.
        for action in (body["action"], body["check"]):
            if action and action.get("format") == "everbell":
                del action["format"]
    return body


def _drop_newer(body: dict[str, Any], record: Record, known_format: int) -> None:
    always_shown = min(known_format, IN_EVERY_ANSWER)
    for field in fields_of(type(record)):
        value = getattr(record, field.name)
        is_unused = field.format > always_shown and value == field.default
        # Most fields are empty, and checking that costs far less than checking their type.
        has_parts = value and isinstance(value, (Record, tuple))
        if not is_unused and not has_parts:
            continue
        key = field.key if field.key in body else public_name(field.name)
        shown = body.get(key)
        if is_unused:
            body.pop(key, None)
        elif isinstance(value, Record) and shown:
            _drop_newer(shown, value, known_format)
        elif field.choices and isinstance(value, tuple) and shown:
            body[key] = field.known_choices(value, known_format)
        elif isinstance(value, tuple) and shown:
            for item, shown_item in zip(value, shown, strict=False):
                if isinstance(item, Record):
                    _drop_newer(shown_item, item, known_format)
