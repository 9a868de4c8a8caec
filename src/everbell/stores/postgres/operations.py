"""Turns operations (functions of a transaction or a session) into methods of the store."""

from collections.abc import Awaitable, Callable, Coroutine
from string.templatelib import Template
from typing import Any, Concatenate

from everbell.stores.common import CommonStore
from everbell.stores.dialect import POSTGRES, Dialect
from everbell.stores.postgres.pool import Pool
from everbell.stores.postgres.queries.audit import with_entry
from everbell.stores.postgres.queries.receipts import with_receipt
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql
from everbell.stores.sql import Operation


class Connected(CommonStore):
    """A store whose methods run operations.

    ``_session`` is for the frequent operations of nodes, ``_queries`` for those that may take
    longer. They are the same object, except in the copy that ``PostgresStore.for_requests`` makes,
    which gives each its own limit on simultaneous calls.
    """

    def __init__(self, pool: Pool) -> None:
        self._session = Session(pool)
        self._queries = self._session

    async def _read_shared[T](self, operation: Operation[T], *, quick: bool) -> T:
        session = self._session if quick else self._queries
        return await session.read(operation, quick=quick)

    async def _write_shared[T](
        self,
        operation: Operation[T],
        *,
        affects_claims: bool,
        erases: bool,  # noqa: ARG002 - PostgreSQL's log can't be emptied from here
    ) -> T:
        async def change(sql: PostgresSql) -> T:
            # If set, the commit makes nodes check their claimed runs again.
            sql.affects_claims = affects_claims
            return await operation(sql)

        return await self._write(change)

    def _write[T](self, operation: Callable[[PostgresSql], Awaitable[T]]) -> Awaitable[T]:
        """Run an operation in a transaction, with the store's audit entry and receipt, if any."""
        audited = with_entry(self._entry, operation)
        return self._queries.write(with_receipt(self._receipt, audited))

    async def _change_shared(self, statement: Callable[[Dialect], Template]) -> int:
        return len(await self._session.fetch_all(t"{statement(POSTGRES)} RETURNING 1"))


def reads[**P, T](
    operation: Callable[Concatenate[PostgresSql, P], Awaitable[T]], *, quick: bool = False
) -> Callable[Concatenate[Connected, P], Coroutine[Any, Any, T]]:
    """Return a method for an operation that changes nothing; ``quick`` = with a short timeout."""

    async def call(self: Connected, /, *args: P.args, **named: P.kwargs) -> T:
        session = self._session if quick else self._queries
        return await session.read(lambda sql: operation(sql, *args, **named), quick=quick)

    return call


def writes[**P, T](
    operation: Callable[Concatenate[PostgresSql, P], Awaitable[T]],
) -> Callable[Concatenate[Connected, P], Coroutine[Any, Any, T]]:
    """Return a method that runs an operation in a transaction."""

    async def call(self: Connected, /, *args: P.args, **named: P.kwargs) -> T:
        return await self._write(lambda sql: operation(sql, *args, **named))

    return call


def calls[**P, T](
    operation: Callable[Concatenate[Session, P], Awaitable[T]],
) -> Callable[Concatenate[Connected, P], Coroutine[Any, Any, T]]:
    """Return a method for an operation of single statements, each in its own transaction."""

    async def call(self: Connected, /, *args: P.args, **named: P.kwargs) -> T:
        return await operation(self._session, *args, **named)

    return call
