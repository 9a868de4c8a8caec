"""Turns operations (functions of a transaction or a session) into methods of the store."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, TypeVar

from everbell.domain.audit import AuditEntry
from everbell.domain.errors import DatabaseOutdated
from everbell.stores.postgres.audit import with_entry
from everbell.stores.postgres.session import Pool, Session, Sql

P = ParamSpec("P")
T = TypeVar("T")


class Connected:
    """A store whose methods run operations.

    ``_session`` is for the frequent operations of nodes, ``_queries`` for those that may take
    longer; a store for requests limits how many of these run at once. ``_entry``: the audit entry
    that is stored with each change.
    """

    _entry: AuditEntry | None = None

    def __init__(self, pool: Pool) -> None:
        self._session = self._queries = Session(pool)


def reads(
    operation: Callable[Concatenate[Sql, P], Awaitable[T]], *, quick: bool = False
) -> Callable[Concatenate[Connected, P], Coroutine[Any, Any, T]]:
    """Return a method for an operation that changes nothing; ``quick``: see Session.read."""

    async def call(self: Connected, /, *args: P.args, **named: P.kwargs) -> T:
        session = self._session if quick else self._queries
        return await session.read(lambda sql: operation(sql, *args, **named), quick=quick)

    return call


def reads_new_table(
    operation: Callable[Concatenate[Sql, P], Awaitable[T]], empty: Callable[[], T]
) -> Callable[Concatenate[Connected, P], Coroutine[Any, Any, T]]:
    """Like ``reads``, but a database that isn't upgraded yet answers as if the table were empty."""
    read = reads(operation)

    async def call(self: Connected, /, *args: P.args, **named: P.kwargs) -> T:
        try:
            return await read(self, *args, **named)
        except DatabaseOutdated:
            return empty()

    return call


def writes(
    operation: Callable[Concatenate[Sql, P], Awaitable[T]],
) -> Callable[Concatenate[Connected, P], Coroutine[Any, Any, T]]:
    """Return a method that runs an operation in a transaction."""

    async def call(self: Connected, /, *args: P.args, **named: P.kwargs) -> T:
        return await self._queries.write(
            with_entry(self._entry, lambda sql: operation(sql, *args, **named))
        )

    return call


def calls(
    operation: Callable[Concatenate[Session, P], Awaitable[T]],
) -> Callable[Concatenate[Connected, P], Coroutine[Any, Any, T]]:
    """Return a method for an operation of single statements, each in its own transaction."""

    async def call(self: Connected, /, *args: P.args, **named: P.kwargs) -> T:
        return await operation(self._session, *args, **named)

    return call
