"""Turns operations (functions of a cursor) into methods of the store.

The store on rqlite runs the same operations, but it has no interactive transactions: it collects
the writes, and sends them with a condition for each read (``stores.rqlite.replay``). Therefore an
operation

- depends only on its arguments and on what it reads, because it may be run several times,
- doesn't read inside a loop that writes, because each of these reads takes a round trip,
- uses ``RETURNING`` only for values that it was given or has read before,
- reads no ``REAL`` columns if it writes.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar

import apsw

from everbell.domain.audit import AuditEntry
from everbell.stores.sqlite.audit import with_entry

P = ParamSpec("P")
T = TypeVar("T")


class Runner(Protocol):
    """Runs operations, each completely or not at all. ``has_traces``: see ``Worker``."""

    has_traces: bool

    async def call(self, operation: Callable[[apsw.Cursor], T], *, plain: bool = False) -> T:
        """Run an operation."""
        ...

    async def close(self) -> None:
        """Finish pending calls."""
        ...


class Connected:
    """A store whose methods run operations.

    ``_entry``: the audit entry that is stored with each change. ``_own_changes``: how many changes
    by this process may have affected claims, in a list that all copies of the store share.
    """

    _entry: AuditEntry | None = None

    def __init__(self, writer: Runner, reader: Runner) -> None:
        self._writer = writer
        self._reader = reader
        self._own_changes = [0]


def reads(
    operation: Callable[Concatenate[apsw.Cursor, P], T],
) -> Callable[Concatenate[Connected, P], Coroutine[Any, Any, T]]:
    """Return a method for an operation that changes nothing."""

    async def call(self: Connected, /, *args: P.args, **named: P.kwargs) -> T:
        return await self._reader.call(lambda sql: operation(sql, *args, **named))

    return call


def writes(
    operation: Callable[Concatenate[apsw.Cursor, P], T],
    *,
    affects_claims: bool = False,
    erases: bool = False,
) -> Callable[Concatenate[Connected, P], Coroutine[Any, Any, T]]:
    """Return a method for an operation that changes something.

    ``affects_claims``: nodes must check theirs. ``erases``: it deletes or replaces passwords, like
    operations that affect claims; the log is emptied soon afterwards.
    """

    async def call(self: Connected, /, *args: P.args, **named: P.kwargs) -> T:
        def change(sql: apsw.Cursor) -> T:
            if affects_claims:
                self._own_changes[0] += 1
            if affects_claims or erases:
                self._writer.has_traces = True
            return operation(sql, *args, **named)

        return await self._writer.call(with_entry(self._entry, change))

    return call
