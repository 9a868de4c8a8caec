"""The base classes of the generated records."""

from collections.abc import Mapping
from typing import Any

import msgspec

Key = int | str
"""An id or a uuid; for jobs and projects also the name."""

Fields = Mapping[str, Any]
"""A part of a job as a mapping. In a change, its other fields stay the same."""


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """Base of records. Fields from newer servers are ignored."""


class Page[T](msgspec.Struct, frozen=True, kw_only=True):
    """A page of a list. ``total`` is the length of most lists; others have ``next``, a cursor."""

    items: list[T]
    limit: int
    offset: int | None = None
    total: int | None = None
    next: str | None = None


class Output(Record, frozen=True):
    """A piece of a run's output. ``offset`` is its position in the attempt's output, in bytes.

    ``id`` is the position after it: ``follow(..., after=id)`` continues there.
    ``note`` says why the log stops at this point; such a piece has no ``text``.
    """

    attempt: int
    offset: int
    stream: str
    text: str
    id: str = ""
    note: str = ""


class Action:
    """The action of a job: HttpAction, CommandAction, ScriptAction, ContainerAction, PythonAction,
    QueueAction, ExternalAction, NotifyAction or OtherAction.
    """

    __slots__ = ()


class OtherAction(Action):
    """An action of an unknown kind, from a newer server; its fields are kept unchanged."""

    __slots__ = ("fields",)

    def __init__(self, fields: Fields) -> None:
        self.fields = dict(fields)

    @property
    def kind(self) -> str:
        """The kind, as named by the server."""
        return str(self.fields.get("kind", ""))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, OtherAction) and other.fields == self.fields

    def __hash__(self) -> int:
        return hash(self.kind)

    def __repr__(self) -> str:
        return f"OtherAction({self.fields!r})"
