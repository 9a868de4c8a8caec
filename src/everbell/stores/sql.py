"""What a shared operation can do in its transaction.

An *operation* is the function behind a method of the store. A *shared* operation is written once
for all databases: it is an ``async`` function whose first argument is ``Sql``, and its statements
are t-strings (``stores.statements``). ``stores.common`` lists them. Claims and results aren't
shared, because each database locks them in its own way.

rqlite has no interactive transactions. It collects the writes of an operation, and sends them with
a condition for each read (``stores.rqlite.replay``). Therefore an operation

- depends only on its arguments and on what it reads, because it may be run several times,
- doesn't read inside a loop that writes, because each of these reads takes a round trip,
- uses ``RETURNING`` only for values that it was given or has read before, because the condition
  for a write checks just the number of rows and a new id,
- reads no ``REAL`` columns if it writes, because the condition for a read can't compare fractions.
"""

from collections.abc import Callable, Coroutine, Sequence
from string.templatelib import Template
from typing import Any, Protocol

from everbell.stores import rows
from everbell.stores.dialect import Dialect
from everbell.stores.statements import Statement, joined


class Sql(Protocol):
    """One transaction, on any database."""

    dialect: Dialect
    duplicate_key: type[Exception]
    """The error of a statement that violates a unique key."""
    affects_claims: bool
    """Set it if nodes must end a run. On PostgreSQL, the commit then notifies them.

    That notification updates one row, so a burst of requests must not send it each time.
    """

    async def rows(self, query: Statement) -> list[Any]:
        """Return all rows of a query."""

    async def many_rows(self, query: Statement, *, width: int) -> list[Any]:
        """Return thousands of short rows faster, in any order: ``width`` integers or strings."""

    async def row(self, query: Statement) -> Any:
        """Return the only row of a query, or None."""

    async def value(self, query: Statement) -> Any:
        """Return the first column of the only row of a query, or None."""

    async def execute(self, statement: Statement) -> None:
        """Run a change. Prefer this to ``change``: on rqlite, it takes no round trip."""

    async def change(self, statement: Statement) -> int:
        """Run a change, and return the number of changed rows."""

    async def returning(self, statement: Statement) -> list[Any]:
        """Run a change, and return the rows of its RETURNING."""

    async def execute_together(self, statements: Sequence[Template]) -> None:
        """Run changes so that no other transaction gets between them.

        On PostgreSQL, they don't see each other's rows either.
        """

    async def lock(self, query: Statement) -> None:
        """Run a query that takes locks on PostgreSQL. The other databases have only one writer."""

    async def new_id(self, table: str) -> int | None:
        """Return the id for a new row; None = the database assigns it."""

    async def has_table(self, table: str) -> bool:
        """Return whether a table exists.

        A command that only reads doesn't upgrade the database, so it may meet an older schema.
        """

    async def add_failures(self, failures_json: str) -> int:
        """Add runs to ``everbell failed list``; return how many entries are new.

        Each database has its own statement for this, which it also uses when it stores results.
        """


type Operation[T] = Callable[[Sql], Coroutine[Any, Any, T]]
"""A shared operation that has been given its other arguments."""


async def find_row(sql: Sql, query: str, key: int | str, columns: tuple[str, ...]) -> Any:
    """Return the row whose id is ``key``, or else the first with it in one of ``columns``, or None.

    ``query`` has no WHERE yet.
    """
    row_id = rows.possible_id(key)
    if row_id is not None:
        row = await sql.row(t"{query:sql} WHERE id = {row_id}")
        if row is not None:
            return row
    if not isinstance(key, str):
        return None
    matches = [t"{column:sql} = {key}" for column in columns]
    preference = joined(", ", (t"{match} DESC" for match in matches))
    is_match = joined(" OR ", matches)
    return await sql.row(t"{query:sql} WHERE {is_match} ORDER BY {preference} LIMIT 1")
