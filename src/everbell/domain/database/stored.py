"""Converts definitions to and from JSON for the database. A damaged row doesn't raise an error."""

from collections.abc import Callable, Iterable
from functools import cache
from typing import Any

import msgspec
from msgspec.structs import astuple

from everbell.domain.job import Job
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.record import Record

_decode = msgspec.json.Decoder(Definition).decode
_encode = msgspec.json.Encoder().encode


CURRENT = ""
"""In ``job_versions``, this stands for the job's current definition, and saves a second copy."""


def encode(definition: Definition) -> str:
    """Return the stored form of a definition: only the fields that differ from their defaults.

    So a default of a definition, an action or a policy must never change.
    """
    return _encode(short_form(definition)).decode()


def short_form(record: Record) -> dict[str, Any]:
    """Return a definition, or a part of it, as JSON values without the fields at their defaults.

    A program of the previous release can read that, unless a new field is in use.
    """
    tag, keys, defaults = _layout(type(record))
    form = dict(tag)
    for key, value, default in zip(keys, astuple(record), defaults, strict=True):
        if value is default or value == default:
            continue
        if isinstance(value, Record):
            form[key] = short_form(value)
        elif isinstance(value, tuple):
            form[key] = [
                short_form(member) if isinstance(member, Record) else member for member in value
            ]
        else:
            form[key] = value
    return form


@cache
def _layout(kind: type[Record]) -> tuple[dict[str, Any], tuple[str, ...], tuple[Any, ...]]:
    """Return the tag of a record, and the keys and defaults of its fields."""
    config = kind.__struct_config__
    fields = msgspec.structs.fields(kind)
    defaults = (
        field.default_factory() if callable(field.default_factory) else field.default
        for field in fields
    )
    tag = {config.tag_field: config.tag} if config.tag_field else {}
    return tag, kind.__struct_encode_fields__, tuple(defaults)


def encode_outline(text: str | None, name: str) -> str:
    """Return the stored form of the ``outline`` of a stored definition."""
    definition, _ = decode(text, name)
    return encode(outline(definition))


def outline(definition: Definition) -> Definition:
    """Return what is kept of an earlier version of a job: when and under which policies it ran.

    Actions and data are left out, because they may contain passwords that were replaced since.
    """
    return msgspec.structs.replace(definition, action=CommandAction(argv=()), check=None, data=None)


def placeholder(name: str, owner: str = "") -> Definition:
    """Return the placeholder for an unreadable definition: a command without arguments."""
    return Definition(name=name, action=CommandAction(argv=()), owner=owner)


def is_placeholder(definition: Definition, name: str) -> bool:
    """Return whether a definition is the placeholder for the unreadable one of the job ``name``."""
    return definition == placeholder(name, definition.owner)


def is_readable(job: Job) -> bool:
    """Return whether this process could read the job's definition; other nodes may differ."""
    # An unreadable job is loaded as quarantined and with a placeholder. One alone doesn't prove it.
    return not job.quarantined or not is_placeholder(job.definition, job.name)


def decode(text: str | None, name: str) -> tuple[Definition, str]:
    """Return a definition and ""; or a placeholder and the reason if it can't be read.

    So one bad row never breaks a list. The engine leaves the job to nodes that can read it.
    """
    try:
        return _decode(text or ""), ""
    except msgspec.MsgspecError as error:
        stand_in = placeholder(name, _owner_in(text or ""))
        return stand_in, f"the stored definition can't be read: {error}"


class _Owned(msgspec.Struct):
    """Unlike a ``Record``, it ignores other fields."""

    owner: str = ""


def _owner_in(text: str) -> str:
    """Return the owner of an unreadable job. Without it, an import would create the job again."""
    try:
        return msgspec.json.decode(text, type=_Owned).owner
    except msgspec.MsgspecError:
        return ""


def fitting[T](items: Iterable[T], size: Callable[[T], int], max_bytes: int | None) -> list[T]:
    """Return the first items whose total size is at most ``max_bytes``, and at least one item.

    For example, it limits a page of jobs by the size of their stored definitions. It stops reading
    ``items`` at that point. None = all of them.
    """
    if max_bytes is None:
        return list(items)
    page: list[T] = []
    for item in items:
        max_bytes -= size(item)
        if page and max_bytes < 0:
            break
        page.append(item)
    return page
