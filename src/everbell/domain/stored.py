"""Converts definitions to and from JSON for the database. A damaged row doesn't raise an error."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TypeVar

import msgspec

from everbell.domain.formats import stored_form
from everbell.domain.job import CommandAction, Definition, Job

T = TypeVar("T")
_decode = msgspec.json.Decoder(Definition).decode
_encode = msgspec.json.Encoder().encode


def encode(definition: Definition) -> str:
    """Return the stored form of a definition, which older nodes read if it uses nothing new."""
    return _encode(stored_form(definition)).decode()


def outline(definition: Definition) -> Definition:
    """Return a definition with only its slots and policies, for earlier versions of a job.

    Actions and data are left out, because they may contain passwords that were replaced since.
    """
    return msgspec.structs.replace(definition, action=CommandAction(argv=()), check=None, data=None)


def placeholder(name: str) -> Definition:
    """Return the placeholder for an unreadable definition: a command without arguments."""
    return Definition(name=name, action=CommandAction(argv=()))


def is_readable(job: Job) -> bool:
    """Return whether this process could read the job's definition; other nodes may differ."""
    return not job.quarantined or job.definition != placeholder(job.name)


def decode(text: str | None, name: str) -> tuple[Definition, str]:
    """Return a definition and ""; or a placeholder and the reason if it can't be read.

    So one bad row never breaks a list. The engine leaves the job to nodes that can read it.
    """
    try:
        return _decode(text or ""), ""
    except msgspec.MsgspecError as error:
        return placeholder(name), f"the stored definition can't be read: {error}"


def fitting(items: Iterable[T], size: Callable[[T], int], max_bytes: int | None) -> list[T]:
    """Return the first items whose total size is at most ``max_bytes``, and at least one item.

    Stops reading ``items`` at that point. None = all of them.
    """
    if max_bytes is None:
        return list(items)
    found: list[T] = []
    for item in items:
        max_bytes -= size(item)
        if found and max_bytes < 0:
            break
        found.append(item)
    return found
