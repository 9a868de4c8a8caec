"""The statements that an operation can run on its connection; ``session`` begins and commits."""

import re
from collections.abc import Sequence
from string.templatelib import Template
from typing import Any

import asyncpg

from everbell.stores.dialect import POSTGRES
from everbell.stores.statements import Statement, for_postgres, joined


class PostgresSql:
    """One transaction; it implements ``stores.sql.Sql``. ``changed``: whether it wrote anything.

    An operation sets ``affects_claims`` if runs that nodes have claimed may have to stop, as after
    the edit of a job. The commit then increases a counter that nodes poll, so that they check those
    runs at once. ``timeout_s`` limits each statement; None = the connection's limit.
    """

    __slots__ = ("_con", "_timeout_s", "affects_claims", "changed")
    dialect = POSTGRES
    duplicate_key: type[Exception] = asyncpg.UniqueViolationError

    def __init__(self, con: Any, timeout_s: float | None = None) -> None:
        self._con = con
        self._timeout_s = timeout_s
        self.changed = False
        self.affects_claims = False

    def _arguments(self, statement: Statement) -> tuple[Any, ...]:
        """Return a statement's text and values, as the driver takes them."""
        text, values = for_postgres(statement)
        return text, *values

    async def rows(self, query: Statement) -> list[Any]:
        """Return all rows of a query."""
        records: list[Any] = await self._con.fetch(*self._arguments(query), timeout=self._timeout_s)
        return records

    async def many_rows(self, query: Statement, *, width: int) -> list[Any]:  # noqa: ARG002
        """Return all rows of a query. Only SQLite needs ``width``, their number of columns."""
        return await self.rows(query)

    async def row(self, query: Statement) -> Any:
        """Return the first row, or None."""
        return await self._con.fetchrow(*self._arguments(query), timeout=self._timeout_s)

    async def value(self, query: Statement) -> Any:
        """Return the first column of the first row, or None."""
        return await self._con.fetchval(*self._arguments(query), timeout=self._timeout_s)

    async def execute(self, statement: Statement) -> None:
        """Run a change."""
        await self.change(statement)

    async def change(self, statement: Statement) -> int:
        """Run a change and return the number of changed rows."""
        status = await self._con.execute(*self._arguments(statement), timeout=self._timeout_s)
        count = int(status.rpartition(" ")[2])  # the status is like "UPDATE 3"
        self.changed = self.changed or count > 0
        return count

    async def returning(self, statement: Statement) -> list[Any]:
        """Run a change and return its rows (RETURNING)."""
        changed_rows = await self.rows(statement)
        self.changed = self.changed or bool(changed_rows)
        return changed_rows

    async def execute_together(self, statements: Sequence[Template]) -> None:
        """Run changes as one statement, so that they all read the same rows."""
        *others, last = statements
        steps = joined(
            ", ", (t"step{number:sql} AS ({step})" for number, step in enumerate(others))
        )
        await self.change(t"WITH {steps} {last}")

    async def lock(self, query: Statement) -> None:
        """Run a query that takes locks."""
        await self.rows(query)

    async def new_id(self, table: str) -> int:
        """Return the id for a new row."""
        [new_id] = await self.new_ids(table, 1)
        return new_id

    async def new_ids(self, table: str, count: int) -> range:
        """Reserve unused ids. A rollback also undoes the counter, so it leaves no gap."""
        update = t"UPDATE counters SET value = value + {count} WHERE name = {table} RETURNING value"
        last = await self.value(update)
        return range(last - count + 1, last + 1)

    async def has_table(self, table: str) -> bool:
        """Return whether a table exists."""
        return bool(await self.value(t"SELECT to_regclass({table}) IS NOT NULL"))

    async def add_failures(self, failures_json: str) -> int:
        """Add runs to ``everbell failed list``, and return how many entries are new.

        Work that is on the list already keeps the run that it shows as its last.
        """
        query = t"SELECT add_failed_work({failures_json}, p_updates_last_run => false)"
        added = int(await self.value(query))
        self.changed = self.changed or added > 0
        return added


class OlderSql(PostgresSql):
    """Reads the tables of an earlier release for a command that doesn't upgrade them.

    The ``missing`` columns are replaced by NULL in the text of each query.
    """

    def __init__(self, con: Any, timeout_s: float | None, missing: tuple[str, ...]) -> None:
        super().__init__(con, timeout_s)
        self._missing = re.compile(rf"\b(r\.)?({'|'.join(missing)})\b")

    def _arguments(self, statement: Statement) -> tuple[Any, ...]:
        text, *values = super()._arguments(statement)
        return self._missing.sub("NULL::bigint", text), *values
