"""Turns operations into methods of the stores on SQLite and rqlite.

An operation of these stores is a plain function of a cursor. rqlite runs it too, so it must follow
the rules at the top of ``stores.sql``.
"""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Concatenate, Protocol

import apsw

from everbell.stores.common import CommonStore
from everbell.stores.sql import Operation
from everbell.stores.sqlite.queries.audit import with_entry
from everbell.stores.sqlite.queries.receipts import with_receipt
from everbell.stores.sqlite.queries.shared import run_shared


class Runner(Protocol):
    """Runs operations, each completely or not at all."""

    has_traces: bool
    """Whether the write-ahead log may still contain deleted data, such as a password. Setting this
    makes SQLite's writer thread empty the log soon."""

    async def call[T](self, operation: Callable[[apsw.Cursor], T], *, plain: bool = False) -> T:
        """Run an operation. One that only reads can be ``plain``: without a transaction."""
        ...

    async def close(self) -> None:
        """Finish pending calls."""
        ...


class Connected(CommonStore):
    """A store whose methods run operations."""

    def __init__(self, writer: Runner, reader: Runner) -> None:
        self._writer = writer
        self._reader = reader
        # How many changes by this process may have affected claims. SQLite's own counter only shows
        # the writes of other connections, so `SqliteStore.change_counter` adds this one. It is in a
        # list, so that all copies of the store share it.
        self._own_changes = [0]

    async def _read_shared[T](self, operation: Operation[T], *, quick: bool) -> T:  # noqa: ARG002
        """Run a query that all databases share. ``quick`` makes no difference here."""
        return await self._reader.call(lambda cursor: run_shared(cursor, operation))

    async def _write_shared[T](
        self, operation: Operation[T], *, affects_claims: bool, erases: bool
    ) -> T:
        return await self._write(
            lambda cursor: run_shared(cursor, operation),
            affects_claims=affects_claims,
            erases=erases,
        )

    def _write[T](
        self, operation: Callable[[apsw.Cursor], T], *, affects_claims: bool, erases: bool
    ) -> Awaitable[T]:
        """Run an operation that changes something, and store its audit entry with it, if any.

        ``affects_claims``: nodes must check their claimed runs again afterwards, as after a job was
        edited. ``erases``: it deletes data that must not stay readable in the write-ahead log.
        """

        def change(cursor: apsw.Cursor) -> T:
            if affects_claims:
                self._own_changes[0] += 1
            # Editing or deleting a job, which affects claims, may also remove a password. So empty
            # the log after such changes too.
            if affects_claims or erases:
                self._writer.has_traces = True
            return operation(cursor)

        audited = with_entry(self._entry, change)
        return self._writer.call(with_receipt(self._receipt, audited))


def reads[**P, T](
    operation: Callable[Concatenate[apsw.Cursor, P], T],
) -> Callable[Concatenate[Connected, P], Coroutine[Any, Any, T]]:
    """Return a method for an operation that changes nothing."""

    async def call(self: Connected, /, *args: P.args, **named: P.kwargs) -> T:
        return await self._reader.call(lambda sql: operation(sql, *args, **named))

    return call


def writes[**P, T](
    operation: Callable[Concatenate[apsw.Cursor, P], T], *, affects_claims: bool = False
) -> Callable[Concatenate[Connected, P], Coroutine[Any, Any, T]]:
    """Return a method for an operation that changes something; ``_write`` explains the flag."""

    async def call(self: Connected, /, *args: P.args, **named: P.kwargs) -> T:
        return await self._write(
            lambda sql: operation(sql, *args, **named), affects_claims=affects_claims, erases=False
        )

    return call
