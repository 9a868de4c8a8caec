"""What the source and the target of a migration share.

Here, a *migration* is `everbell migrate`, which moves all data to another database. A ``Move``
in ``meta`` says how far the move has come. A *digest* is the number of a table's
rows and a sum of their hashes, which shows whether both databases have the same rows.
"""

import contextlib
from collections.abc import AsyncIterator
from typing import Any, Self

import asyncpg

from everbell.domain import meta_keys
from everbell.domain.database.migration import (
    Digest,
    Move,
    Shape,
    decode_move,
    encode_move,
)
from everbell.domain.errors import StoreCorrupt
from everbell.stores.postgres.connection import SCHEMA, Target, Tls, connect
from everbell.stores.postgres.errors import is_lost, translate, translate_refusal
from everbell.stores.postgres.schema import check_schema, migrations

STEP_S = 4 * 3600.0
"""Time limit of a single statement, such as reading back several years of runs."""
_BEGIN = (
    "SET LOCAL statement_timeout = 0",
    "SET LOCAL idle_in_transaction_session_timeout = 0",
    # Each table is read once completely, which the settings of a node's session prevent.
    "SET LOCAL enable_seqscan = on",
)
_COLUMNS = """
    SELECT c.relname::text AS name, a.attname::text AS column, format_type(a.atttypid, NULL) AS kind
    FROM pg_class c
    JOIN pg_namespace n ON n.oid = c.relnamespace
    -- System columns have negative numbers.
    JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
    WHERE n.nspname = $1
    -- Ordinary and partitioned tables, without the partitions.
    AND c.relkind IN ('r', 'p') AND NOT c.relispartition
    ORDER BY c.relname, a.attnum
"""
# For a digest, each value must have the same text as in `domain.database.migration.digester`.
_IN_TEXT = {
    "boolean": "CASE {} WHEN true THEN 'True' WHEN false THEN 'False' END",
    "bytea": "md5({})",
    "text[]": "array_to_string({}, ' ')",
    "double precision": "encode(float8send({}), 'hex')",
}
_FAILURES = (
    OSError,
    asyncpg.PostgresError,
    asyncpg.InterfaceError,
    asyncpg.InternalClientError,
    TimeoutError,
)


class MigrationSession:
    """The base class of both sides: a connection that locks all tables for one long transaction."""

    def __init__(self, con: Any, where: str) -> None:
        self._con = con
        self.where = where
        self._transaction: Any = None

    @classmethod
    async def open(
        cls, url: str, *more: Any, tls: Tls | None = None, busy_timeout_s: float = 5.0
    ) -> Self:
        """Connect to the primary server of ``url``; ``more`` goes to the subclass's constructor.

        Raises ConfigError (the URL, files of ``tls``) and StoreUnavailable (unreachable, refused).
        """
        target = Target(url, tls, busy_timeout_s)
        try:
            con = await connect(target)
        except _FAILURES as error:
            raise translate_refusal(error, target.where) from error
        return cls(con, target.where, *more)

    @contextlib.asynccontextmanager
    async def _translated(self, *, unknown: bool = False) -> AsyncIterator[None]:
        """Turn the driver's errors into ours.

        ``unknown``: the block commits, so after a lost connection its outcome is unknown.
        """
        try:
            yield
        except _FAILURES as error:
            lost = is_lost(error, closed=self._con.is_closed())
            raise translate(error, self.where, unknown=unknown and lost) from error

    async def _schema(self) -> int:
        """Return the schema version, 0 = no tables. Raises StoreCorrupt."""
        schema = await check_schema(self._con, self.where)
        newest = migrations()[-1][0]
        if schema > newest:
            message = f"{self.where} has schema version {schema}, this Everbell knows {newest}"
            raise StoreCorrupt(message, hint="move it with the newer Everbell that upgraded it")
        return schema

    async def _lock(self) -> list[str]:
        """Begin the transaction, lock all tables, and return their names."""
        self._transaction = self._con.transaction()
        await self._transaction.start()
        for setting in _BEGIN:
            await self._con.execute(setting)
        tables = sorted(await self.columns())
        names = ", ".join(f'{SCHEMA}."{name}"' for name in tables)
        await self._con.execute(f"LOCK TABLE {names} IN ACCESS EXCLUSIVE MODE")
        return tables

    async def _commit(self, move: Move) -> None:
        """Store the move record, and end the transaction."""
        async with self._translated():
            await self._store_move(move)
        async with self._translated(unknown=True):
            await self._transaction.commit()
        self._transaction = None

    async def columns(self) -> dict[str, dict[str, str]]:
        """Return types by column by table."""
        columns_by_table: dict[str, dict[str, str]] = {}
        async with self._translated():
            for name, column, kind in await self._con.fetch(_COLUMNS, SCHEMA):
                columns_by_table.setdefault(name, {})[column] = kind
        return columns_by_table

    async def digest(self, shape: Shape, source: str) -> Digest:
        """Return the digest of one table, whose columns and their types are in ``shape``.

        ``source`` is what follows FROM: the table, or a subquery with its rows.
        """
        values = []
        for name, kind in zip(shape.columns, shape.kinds, strict=True):
            text = _IN_TEXT.get(kind, "{}::text").format(f'"{name}"')
            values.append(f"coalesce({text}, 'None')")
        row_hash = f"md5(concat_ws(chr(31), {', '.join(values)}))"
        query = f"""
            SELECT count(*),
                -- The first 15 hexadecimal digits of each hash, as a number that is never negative.
                coalesce(sum(('x' || substr({row_hash}, 1, 15))::bit(60)::bigint), 0)
            FROM {source} WHERE {shape.part.where}
        """
        async with self._translated():
            count, total = await self._con.fetchrow(query, timeout=STEP_S)
        return Digest(count, int(total))

    async def _store_move(self, move: Move) -> None:
        await self._con.execute(
            f"INSERT INTO {SCHEMA}.meta (key, value) VALUES ($1, $2)"
            " ON CONFLICT (key) DO UPDATE SET value = excluded.value",
            meta_keys.MIGRATION,
            encode_move(move),
        )

    async def close(self) -> None:
        """Close the connection; uncommitted changes are lost."""
        if self._transaction is not None or self._con.is_closed():
            self._con.terminate()
            return
        try:
            await self._con.close(timeout=2)
        except _FAILURES:
            self._con.terminate()


async def read_move(con: Any) -> Move | None:
    """Return the record of a migration, in any state."""
    return decode_move(
        await con.fetchval(f"SELECT value FROM {SCHEMA}.meta WHERE key = $1", meta_keys.MIGRATION)
    )
