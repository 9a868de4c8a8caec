"""Runs the operations that all databases share (``stores.sql``) on a cursor.

They are ``async`` functions because PostgreSQL needs that. A cursor answers at once, so here they
never wait, and run to their end in one step, in the thread that has the connection.
"""

from collections.abc import Callable, Coroutine, Sequence
from string.templatelib import Template
from typing import Any, Concatenate

import apsw
import msgspec

from everbell.stores.dialect import SQLITE
from everbell.stores.sql import Sql
from everbell.stores.sqlite.queries import failures
from everbell.stores.statements import Statement, for_sqlite


def run_shared[**P, T](
    cursor: apsw.Cursor,
    operation: Callable[Concatenate[Sql, P], Coroutine[Any, Any, T]],
    /,
    *args: P.args,
    **named: P.kwargs,
) -> T:
    """Run a shared operation in the transaction of a cursor, and return its result."""
    try:
        operation(SqliteSql(cursor), *args, **named).send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a shared operation may only wait for its transaction")


def execute(cursor: apsw.Cursor, statement: Statement) -> apsw.Cursor:
    """Run a statement on a cursor."""
    return cursor.execute(*for_sqlite(statement))


def many_rows(cursor: apsw.Cursor, query: Statement, *, width: int) -> list[Any]:
    """Return the rows of a query that has ``width`` columns, faster than ``fetchall``.

    SQLite packs all rows into one JSON value, because the thread would wait for the GIL after each.
    """
    columns = ", ".join(f"c{number}" for number in range(width))
    as_json = t"""
        WITH many ({columns:sql}) AS ({query:sql})
        SELECT json_group_array(json_array({columns:sql})) FROM many
    """
    return msgspec.json.decode(execute(cursor, as_json).get, type=list[Any])


class SqliteSql:
    """Implements ``stores.sql.Sql`` for SQLite and rqlite."""

    __slots__ = ("_cursor", "affects_claims")
    dialect = SQLITE
    duplicate_key: type[Exception] = apsw.ConstraintError

    def __init__(self, cursor: apsw.Cursor) -> None:
        self._cursor = cursor
        self.affects_claims = False  # only PostgreSQL reads it

    async def rows(self, query: Statement) -> list[Any]:
        """See Sql."""
        return execute(self._cursor, query).fetchall()

    async def many_rows(self, query: Statement, *, width: int) -> list[Any]:
        """See Sql."""
        return many_rows(self._cursor, query, width=width)

    async def row(self, query: Statement) -> Any:
        """See Sql."""
        return execute(self._cursor, query).fetchone()

    async def value(self, query: Statement) -> Any:
        """See Sql."""
        row = execute(self._cursor, query).fetchone()
        return None if row is None else row[0]

    async def execute(self, statement: Statement) -> None:
        """See Sql."""
        execute(self._cursor, statement)

    async def change(self, statement: Statement) -> int:
        """See Sql."""
        execute(self._cursor, statement)
        return self._cursor.connection.changes()

    async def returning(self, statement: Statement) -> list[Any]:
        """See Sql."""
        return execute(self._cursor, statement).fetchall()

    async def execute_together(self, statements: Sequence[Template]) -> None:
        """See Sql."""
        for statement in statements:
            execute(self._cursor, statement)

    async def lock(self, query: Statement) -> None:
        """Do nothing: there is only one writer at a time, so rows need no locks."""

    async def new_id(self, table: str) -> int | None:  # noqa: ARG002
        """Return None, so that SQLite assigns the id when the row is inserted."""
        return None

    async def has_table(self, table: str) -> bool:  # noqa: ARG002
        """See Sql. An older database is read through an upgraded copy."""
        return True

    async def add_failures(self, failures_json: str) -> int:
        """See Sql."""
        return failures.add_failures(self._cursor, failures_json)
