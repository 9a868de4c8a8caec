"""The source of ``everbell migrate``, when the data moves out of PostgreSQL.

All tables are locked and copied into a temporary SQLite file, the *snapshot*, from which the target
is then filled. The locks last until ``leave`` marks the database as moved. That mark is the *move
record*, a ``Move`` in the table ``meta``.

A ``Shape`` lists the copied columns of one table. Its ``part.name`` is the table here, and
``part.table`` the one in SQLite, which keeps ``runs`` and ``ended_runs`` together in ``runs``.
"""

from collections.abc import Sequence
from functools import reduce
from typing import Any

from everbell.domain.database.migration import (
    COUNTED,
    PARTS,
    Digest,
    Move,
    Shape,
    compare,
    digester,
    fitting,
    nodes_running,
    refuse_if_moved,
    require_shapes,
)
from everbell.domain.errors import NotFoundError
from everbell.domain.runs.states import ACTIVE
from everbell.ports.migration import Sequences, Snapshot, Source
from everbell.stores.expiry import RUN_TABLES
from everbell.stores.postgres.errors import MOVED
from everbell.stores.postgres.migration_session import STEP_S, MigrationSession, read_move
from everbell.stores.postgres.ownership import hand_over
from everbell.stores.postgres.queries.cluster import LEASE
from everbell.stores.postgres.schema import migrations, own_names, prepare

ROWS = 500
"""How many rows are read at once; one may have a megabyte."""
# Nodes that were suspended or cut off don't read the move record, so they must be unable to write.
_REFUSE = (
    "CREATE FUNCTION refuse_moved() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN"
    f" RAISE 'no more changes' USING ERRCODE = '{MOVED}'; END $$"
)
_FREEZE = (
    'CREATE TRIGGER moved BEFORE INSERT OR UPDATE OR DELETE ON "{}" EXECUTE FUNCTION refuse_moved()'
)
_ALIVE = """
    SELECT name FROM nodes
    WHERE {lease_until} >= $1
    AND state NOT IN ('dead', 'left')
    -- Agents don't use the database. The first schemas have no roles, so the row is read as JSON.
    AND NOT coalesce(to_jsonb(nodes) -> 'roles' ? 'agent', false)
    ORDER BY name
"""
_LAST_NUMBERS = """
    SELECT name, value FROM counters
    UNION ALL SELECT 'audit', pg_sequence_last_value(pg_get_serial_sequence('audit', 'id'))
    UNION ALL SELECT 'fence', pg_sequence_last_value('fence')
"""


class PostgresMigrationSource(MigrationSession):
    """Implements ``everbell.ports.migration.MigrationSource``; it fills an empty ``snapshot``."""

    def __init__(self, con: Any, where: str, snapshot: Snapshot) -> None:
        super().__init__(con, where)
        self._snapshot = snapshot

    async def inspect(self, now_us: int) -> Source:
        """Count the rows and list the live nodes. Changes nothing, so nodes may be running."""
        value = self._con.fetchval
        async with self._translated():
            schema = await self._schema()
            tables = await self.columns()
            if not schema:
                message = f"no Everbell database at {self.where}"
                raise NotFoundError(message, hint="name the database.url of its nodes")

            rows: dict[str, int] = {}
            for part in PARTS:
                if part.name in tables:
                    count = await value(f"SELECT count(*) FROM {part.name}")
                    rows[part.table] = rows.get(part.table, 0) + count
            # The schema may be too old to have the table `spare_leases`, which LEASE also reads.
            alive = await self._con.fetch(_ALIVE.format(lease_until="lease_until_us"), now_us)
            runs = "SELECT count(*) FROM runs WHERE state = ANY ($1)"
            return Source(
                where=self.where,
                schema=schema,
                newest=migrations()[-1][0],
                rows=rows,
                active=await value(runs, ACTIVE),
                queued=await value(runs, ["queued"]),
                nodes=tuple(name for (name,) in alive),
                users=None,
                secret_check=await value("SELECT value FROM meta WHERE key = 'secret_check'") or "",
                move=await read_move(self._con),
            )

    async def begin(self, move: Move) -> Snapshot:
        """Upgrade the schema, record that the move begins, and return the filled snapshot.

        Raises ConflictError if a node is alive, and ConfigError if the database was moved
        meanwhile. The tables stay locked afterwards.
        """
        con = self._con
        snapshot = self._snapshot
        async with self._translated():
            # Commit the move record on its own. If we are killed later, the next try finds its id,
            # and so recognizes a copy that we have left in the target.
            await prepare(con, self.where, create=False)
            await self._lock_unused(move.at_us)
            await self._commit(move)
            # That commit has released the locks, so a node may have started. Lock and check again.
            await self._lock_unused(move.at_us)
            columns = snapshot.columns()
            kinds = await self.columns()

            # Add triggers that refuse all writes. Only the commit in `leave` makes them permanent.
            # `meta` gets none, because `leave` writes the move record there. `hand_over` gives the
            # new function to the owner of the tables, in case we are logged in as another role.
            await con.execute(_REFUSE)
            await hand_over(con, own_names())
            for table in kinds.keys() - {"meta"}:
                await con.execute(_FREEZE.format(table))

            shapes = require_shapes(columns, kinds)
            for shape in shapes:
                await self._copy(shape, columns[shape.part.table])
            last = {name: value or 0 for name, value in await con.fetch(_LAST_NUMBERS)}

        # The target continues after the last ids and fencing token (the sequence `fence`).
        snapshot.carry(Sequences(token=last["fence"], ids={name: last[name] for name in COUNTED}))

        # Compare the checksum of each table here with that of its copy.
        read = {shape.part.name: await self.digest(shape, _rows_of(shape)) for shape in shapes}
        stored = {shape.part.name: self._stored(shape) for shape in shapes}
        compare(read, stored, "a temporary file")
        return snapshot

    async def _lock_unused(self, now_us: int) -> None:
        """Lock all tables, and raise if the database was moved or a node still has a lease."""
        await self._lock()
        refuse_if_moved(await read_move(self._con), self.where)
        alive = await self._con.fetch(_ALIVE.format(lease_until=LEASE), now_us)
        if alive:
            raise nodes_running(self.where, [name for (name,) in alive])

    async def _copy(self, shape: Shape, columns: Sequence[str]) -> None:
        """Copy one table into the snapshot. ``columns`` are those of its table in SQLite."""
        part = shape.part
        kinds = dict(zip(shape.columns, shape.kinds, strict=True))
        named = ", ".join(
            f"array_to_string({name}, ' ')" if kinds.get(name) == "text[]" else f'"{name}"'
            for name in columns
        )
        # SQLite has a job's name and uuid in `jobs`, but PostgreSQL has them in `definitions`.
        source = "jobs JOIN definitions ON job_id = id" if part.name == "jobs" else _rows_of(shape)
        cursor = await self._con.cursor(f"SELECT {named} FROM {source} WHERE {part.where}")
        while rows := await cursor.fetch(ROWS, timeout=STEP_S):
            self._snapshot.put(part.table, rows)

    def _stored(self, shape: Shape) -> Digest:
        """Return the checksum of a table's copy, after converting its values to our types again."""
        fit = fitting(shape)
        parts = (fit(rows)[0] for rows in self._snapshot.rows(shape))
        return reduce(digester(shape), parts, Digest())

    async def leave(self, move: Move) -> None:
        """Mark the database as moved, and commit the triggers that refuse all further writes."""
        await self._commit(move)

    async def close(self) -> None:
        """Close the snapshot and the connection. Before ``leave``, nodes can use the data again."""
        self._snapshot.close()
        await super().close()


def _rows_of(shape: Shape) -> str:
    """Return what follows FROM to read a part, without the remaining history of deleted jobs."""
    source = _tables_of(shape)
    if shape.part.table not in RUN_TABLES:
        return source
    is_kept = "job_id NOT IN (SELECT job_id FROM job_cleanups)"
    return f"(SELECT * FROM {source} WHERE {is_kept}) AS kept"


def _tables_of(shape: Shape) -> str:
    """Return where the rows of a part are. A run that has ended may be in either table."""
    if shape.part.table != "runs":
        return shape.part.name
    named = ", ".join(f'"{name}"' for name in shape.columns)
    # These two hold the lane in which a queued run waits, and aren't part of the shape. `_copy`
    # needs a value for each of SQLite's columns, but a trigger there sets them again.
    named += ", coalesce(line, 0) AS line, coalesce(lane_hash, 0) AS lane_hash"
    return f"(SELECT {named} FROM runs UNION ALL SELECT {named} FROM ended_runs) AS every_run"
