"""The target of a migration: an empty database, filled in one transaction."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence

from everbell.domain.database.migration import (
    CARRIED_INTO,
    PARTS,
    RECREATED,
    Digest,
    Move,
    Row,
    Shape,
    compare,
    digester,
    fitting,
    require_shapes,
    without_initial_rows,
)
from everbell.domain.errors import ConflictError, StoreCorrupt
from everbell.domain.times import DAY_US
from everbell.ports.migration import Copied, Progress, Sequences, Snapshot, TargetState
from everbell.stores.postgres.connection import SCHEMA
from everbell.stores.postgres.migration_session import STEP_S, MigrationSession, read_mark
from everbell.stores.postgres.schema import migrations, prepare

# A partition for everything older than the days with their own partitions. Such rows must not be in
# the default partition, which is read completely, under a lock, whenever a day is added.
_ADD_OLDEST_PARTITIONS = """
DO $$
DECLARE whole regclass; child text;
BEGIN
    FOREACH whole IN ARRAY ARRAY['ended_runs', 'attempts', 'output']::regclass[] LOOP
        CONTINUE WHEN EXISTS (SELECT FROM partitions WHERE parent = whole::text AND from_us < {0});
        child := whole || '_before';
        EXECUTE format('CREATE TABLE %I PARTITION OF %s FOR VALUES FROM (MINVALUE) TO ({0})',
            child, whole);
        EXECUTE format('ALTER TABLE %I OWNER TO %s', child,
            (SELECT relowner::regrole FROM pg_class WHERE oid = whole));
        INSERT INTO partitions VALUES (child, whole::text, -9223372036854775808, {0});
    END LOOP;
END $$
"""


class PostgresMigrationTarget(MigrationSession):
    """Implements ``everbell.ports.migration.MigrationTarget``."""

    how_to_empty = "use an empty database, or empty this one: DROP SCHEMA everbell CASCADE"

    async def state(self, now_us: int) -> TargetState:  # noqa: ARG002  (nodes count as data)
        """See MigrationTarget."""
        async with self._translated():
            schema = await self._schema()
            return TargetState(
                schema=schema,
                newest=migrations()[-1][0],
                rows=await self._filled(await self.columns()),
                move=await read_mark(self._con) if schema else None,
            )

    async def _filled(self, tables: Iterable[str]) -> dict[str, int]:
        """Return how many rows there are, at most 1000 by table; {} = nothing but initial rows."""
        row_counts: dict[str, int] = {}
        for name in sorted(set(tables) - CARRIED_INTO - RECREATED):
            query = f'SELECT count(*) FROM (SELECT 1 FROM {SCHEMA}."{name}" LIMIT 1000) AS few'
            row_counts[name] = await self._con.fetchval(query)
        return without_initial_rows(row_counts)

    async def fill(self, move: Move, snapshot: Snapshot, progress: Progress) -> Copied:
        """See MigrationTarget."""
        await self.begin(move, snapshot.days(move.at_us))
        shapes = require_shapes(snapshot.columns(), await self.columns())
        read: dict[str, Digest] = {}
        replaced = 0
        for shape in shapes:
            read[shape.part.name], count = await self._copy(snapshot, shape, progress)
            replaced += count
        await self.carry(snapshot.numbers())
        stored = {shape.part.name: await self.digest(shape, shape.part.name) for shape in shapes}
        compare(read, stored, self.where)
        return Copied(tables=read, replaced=replaced)

    async def begin(self, move: Move, days: Sequence[int]) -> None:
        """Create, lock and empty the tables. Runs get partitions for ``days`` (since the epoch)."""
        async with self._translated():
            await prepare(self._con, self.where)
            for day in days:
                await self._con.execute(f"SELECT {SCHEMA}.make_day_2($1)", day)
            if days:
                await self._con.execute(_ADD_OLDEST_PARTITIONS.format(min(days) * DAY_US))
            tables = await self._lock()
            # Check again, now that no other process can write to it.
            mark = await read_mark(self._con)
            is_own_copy = mark is not None and mark.state == "copied" and mark.id == move.id
            filled = {} if is_own_copy else await self._filled(tables)
            if filled:
                message = f"{self.where} was filled meanwhile: {min(filled)} is not empty"
                raise ConflictError(message, hint="stop what uses it, or name another database")
            moved = ", ".join(f'{SCHEMA}."{part.name}"' for part in PARTS)
            await self._con.execute(f"TRUNCATE {moved} CASCADE")

    async def _copy(
        self, snapshot: Snapshot, shape: Shape, progress: Progress
    ) -> tuple[Digest, int]:
        """Copy a table; return its digest, and in how many texts characters were replaced."""
        add = digester(shape)
        fit = fitting(shape)
        digest = Digest()
        replaced = 0
        stored = 0
        total = snapshot.count(shape)
        parts = snapshot.rows(shape)

        def read() -> Sequence[Row]:
            nonlocal digest, replaced
            rows, count = fit(next(parts, ()))
            digest = add(digest, rows)
            replaced += count
            return rows

        rows = await asyncio.to_thread(read)
        while rows:
            # Read the next part while the server stores this one; this saves half the time.
            reading = asyncio.ensure_future(asyncio.to_thread(read))
            try:
                await self.put(shape, rows)
            finally:
                await asyncio.wait({reading})
            stored += len(rows)
            progress(shape.part.name, stored, total)
            rows = reading.result()
        return digest, replaced

    async def put(self, shape: Shape, rows: Sequence[Row]) -> None:
        """Store rows."""
        async with self._translated():
            await self._con.copy_records_to_table(
                shape.part.name,
                records=rows,
                columns=shape.columns,
                schema_name=SCHEMA,
                timeout=STEP_S,
            )

    async def carry(self, numbers: Sequences) -> None:
        """Continue ids and fencing tokens after those of the source."""
        async with self._translated():
            if numbers.token:
                await self._con.execute(f"SELECT setval('{SCHEMA}.fence', {numbers.token})")
            for name, last in numbers.ids.items():
                if name == "audit":
                    sequence = f"pg_get_serial_sequence('{SCHEMA}.audit', 'id')"
                    if last:
                        await self._con.execute(f"SELECT setval({sequence}, {last})")
                    continue
                done = await self._con.execute(
                    f"UPDATE {SCHEMA}.counters SET value = $2 WHERE name = $1", name, last
                )
                if done != "UPDATE 1":
                    message = f"{self.where} has no counter {name}"
                    raise StoreCorrupt(message, hint="was it changed by hand? name an empty one")

    async def commit(self, move: Move) -> None:
        """See MigrationTarget."""
        await self._commit(move)
        async with self._translated():
            await self._con.execute("SET statement_timeout = 0")
            # The planner uses these statistics for the first batches.
            for part in PARTS:
                await self._con.execute(f"ANALYZE {SCHEMA}.{part.name}", timeout=STEP_S)

    async def done(self, move: Move) -> None:
        """See MigrationTarget."""
        async with self._translated(unknown=True):
            await self._mark(move)
