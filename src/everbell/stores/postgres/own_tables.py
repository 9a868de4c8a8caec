"""Keeps a running node away from its database while a dump replaces the tables.

An upgrade by dump shows the node an empty database, then tables without rows, and then rows without
constraints. Any write in between could break the restore or run a slot twice. So the node remembers
its tables, and checks each connection before the first use.

A restart, a failover and ``pg_upgrade`` keep the tables' object ids, and need no further check.
"""

import asyncio
import functools
import re
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakSet

from everbell.domain import meta_keys
from everbell.domain.cluster.node import Node
from everbell.domain.errors import OlderDump, StoreCorrupt, StoreError, StoreUnavailable
from everbell.domain.messages import Do, Message
from everbell.stores.postgres.connection import QUICK_S, SCHEMA
from everbell.stores.postgres.transaction import PostgresSql

RECHECK_S = 0.5
"""Calls within this time share one refusal, so that they don't slow the restore down."""

# A restore creates the tables again, with new object ids. Indexes wouldn't do for this test,
# because REINDEX can give them new ids too.
_OBJECT_IDS = "SELECT ARRAY[to_regclass('nodes')::oid, to_regclass('jobs')::oid]"
# Partitions come and go, so they are left out. An index of their parent is only valid once each of
# them has its own. A restore builds a table's indexes after it has loaded the rows.
_OBJECT_NAMES = f"""
    WITH relations AS (
        SELECT oid, relname FROM pg_class
        WHERE relnamespace = to_regnamespace('{SCHEMA}') AND NOT relispartition
        AND relkind IN ('r', 'p', 'v', 'S')
    )
    SELECT relname::text FROM relations
    UNION SELECT indexrelid::regclass::text FROM pg_index JOIN relations r ON r.oid = indrelid
        WHERE indisvalid
    UNION SELECT conname::text FROM pg_constraint JOIN relations r ON r.oid = conrelid
        WHERE contype = 'f'
    UNION SELECT tgname::text FROM pg_trigger JOIN relations r ON r.oid = tgrelid
        WHERE NOT tgisinternal
    UNION SELECT proname::text FROM pg_proc WHERE pronamespace = to_regnamespace('{SCHEMA}')
"""
_DATABASE_ID = f"SELECT value FROM {SCHEMA}.meta WHERE key = '{meta_keys.DATABASE_ID}'"
_RESTORE_STEPS = Message(
    t"stop all nodes, run `{Do('restore --after-pg-restore --activate')}`, and start them again"
)


class _Tables(NamedTuple):
    object_ids: list[int | None]
    object_names: frozenset[str]
    database_id: str | None


@functools.cache
def _own_names() -> frozenset[str]:
    """Return every word in our two SQL files, which includes the names of all our objects.

    Only these must exist again after a restore, and not an index that an administrator has added.
    """
    tables = Path(__file__).with_name("schema.sql").read_text(encoding="utf-8")
    functions = Path(__file__).with_name("functions.sql").read_text(encoding="utf-8")
    return frozenset(re.findall(r"\w+", f"{tables}\n{functions}"))


async def _read_tables(sql: PostgresSql) -> _Tables:
    object_ids = await sql.value(_OBJECT_IDS)
    names = _own_names().intersection(name for (name,) in await sql.rows(_OBJECT_NAMES))
    database_id = await sql.value(_DATABASE_ID) if "meta" in names else None
    return _Tables(object_ids, names, database_id)


class OwnTables:
    """The tables that a node has written to. Before its first heartbeat, nothing is refused."""

    def __init__(self, where: str) -> None:
        self._where = where
        self._tables: _Tables | None = None
        self._refusal: StoreError | None = None
        self._recheck_at = 0.0
        self.last_heartbeat: Node | None = None
        """The last one that the database has confirmed."""
        self.checked: WeakSet[Any] = WeakSet()
        """The connections that reach these tables."""

    async def remember(self, sql: PostgresSql) -> None:
        """Take the current tables as the node's own: at its start, and after a migration."""
        self._tables = await _read_tables(sql)

    async def check(self, con: Any, *, after_error: bool = False) -> None:
        """Add a connection to ``checked``, if it reaches the node's own tables.

        ``after_error``: a statement has just failed as if a table or function were missing. Raises
        StoreUnavailable until the tables are back, StoreCorrupt for those of another installation,
        and the driver's errors.
        """
        now_s = asyncio.get_running_loop().time()
        if self._tables is not None and now_s >= self._recheck_at:
            sql = PostgresSql(con, QUICK_S)
            # Unchanged object ids are normally enough. After an error or a refusal, compare fully.
            is_doubtful = after_error or self._refusal is not None
            if is_doubtful or await sql.value(_OBJECT_IDS) != self._tables.object_ids:
                self._refusal = await self._compare(sql, self._tables)
                self._recheck_at = 0.0 if self._refusal is None else now_s + RECHECK_S
        if self._refusal is not None:
            # Connections that passed earlier reach the same replaced tables, so close them too.
            while self.checked:
                self.checked.pop().terminate()
            raise type(self._refusal)(self._refusal.message, hint=self._refusal.hint)
        self.checked.add(con)

    async def _compare(self, sql: PostgresSql, own: _Tables) -> StoreError | None:
        """Return why the node can't use the current tables, or accept them as its own."""
        current = await _read_tables(sql)
        if own.database_id and current.database_id not in {None, own.database_id}:
            message = f"{self._where} now has the tables of another installation"
            hint = Message(
                t"to get the jobs back, load their dump in its place; then {_RESTORE_STEPS}"
            )
            return StoreCorrupt(message, hint=hint)
        if missing := own.object_names - current.object_names:
            message = f"the tables of {self._where} are missing or incomplete (no {min(missing)})"
            hint = Message(
                t"nodes continue after a current dump; after an older one, {_RESTORE_STEPS}"
            )
            return StoreUnavailable(message, hint=hint)
        beat = self.last_heartbeat
        if beat is not None and not await _has_heartbeat(sql, beat):
            message = f"{self._where} has an older dump, with which this node would repeat work"
            return OlderDump(message, hint=_RESTORE_STEPS)
        self._tables = current
        return None


async def _has_heartbeat(sql: PostgresSql, node: Node) -> bool:
    query = t"SELECT true FROM nodes WHERE id = {node.id} AND heartbeat_us >= {node.heartbeat_us}"
    return bool(await sql.value(query))
