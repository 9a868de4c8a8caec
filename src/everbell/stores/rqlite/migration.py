"""Moves all data out of or into an rqlite cluster, for ``everbell migrate``.

Each of the two databases stores a *move record* (``Move``), which says how far the move has come.
The steps are called in this order, so that nodes can never run on both databases:

1. The source's ``begin`` records "begun", and downloads the data.
2. The target's ``fill`` and ``commit`` store the data, with the record "copied".
3. The source's ``leave`` records "moved". Nodes can't use the source any more.
4. The target's ``done`` records "done". Only then can nodes use the target.

rqlite has no locks. Instead, a transaction begins with *guards*: statements that violate a
constraint named ``guard`` if their condition is true, and so roll it back. With a guard, the source
is marked as moved only if it is unchanged since it was copied.

While nodes must not use a database, it is *frozen*: triggers refuse their writes. The move record
alone isn't enough, because a node that was suspended doesn't read it.
"""

import contextlib
from collections.abc import Iterator
from itertools import chain
from pathlib import Path

import msgspec
from msgspec.structs import replace

from everbell.domain.database.migration import (
    Move,
    Row,
    Shape,
    compare,
    encode_move,
    nodes_running,
    without_initial_rows,
)
from everbell.domain.errors import ConflictError, DatabaseMissing, NotFoundError, StoreUnavailable
from everbell.ports.migration import Copied, Progress, Snapshot, Source, TargetState
from everbell.stores.rqlite import copies
from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.replay import GUARD, Replay
from everbell.stores.rqlite.schema import OWN, prepare
from everbell.stores.rqlite.statements import Statement, statement
from everbell.stores.sqlite import moved
from everbell.stores.sqlite.backup import examine
from everbell.stores.sqlite.connection import migrations
from everbell.stores.sqlite.errors import MOVED
from everbell.stores.sqlite.migration_source import describe, inspect
from everbell.stores.sqlite.snapshot import SqliteSnapshot, digests_of

# Each write of a node either records its id in the table `batches` or is a heartbeat, so three
# triggers are enough. The writes of this module do neither, so they work on a frozen database.
_TRIGGERS = {
    "frozen_batches": "INSERT ON batches",
    "frozen_new_nodes": "INSERT ON nodes",
    "frozen_nodes": "UPDATE ON nodes",
}
_FREEZE = "".join(
    f"CREATE TRIGGER IF NOT EXISTS {name} BEFORE {event} BEGIN SELECT RAISE(ABORT, '{MOVED}'); END;"
    for name, event in _TRIGGERS.items()
)
_THAW = "".join(f"DROP TRIGGER IF EXISTS {name};" for name in _TRIGGERS)
_HISTORY = ("runs", "attempts", "output", "audit")
"""Tables that are sent in parts: a cluster loses its leader while it replicates a large file."""
PART_BYTES = 196_608
# A guard that fails unless the stored move record is one of two values; "" stands for no record.
_MOVE_IS_NOT = f"{GUARD}coalesce(({moved.READ_MOVE}), '') NOT IN (?, ?)"


class _Side:
    """What source and target share. ``directory`` is for temporary files. It closes the client."""

    def __init__(self, client: Client, where: str, directory: Path) -> None:
        self._client = client
        self._directory = directory
        self.where = where

    async def inspect(self, now_us: int) -> Source:
        """Describe the database without changing it. Raises NotFoundError if there is none."""
        if await copies.is_empty(self._client):
            message = f"{self.where} has no database"
            raise NotFoundError(message, hint="to move data into it, use --from")
        reader = Replay(self._client, level="strong")
        return await reader.call(lambda sql: describe(sql, self.where, now_us))

    async def _store_move(self, old: Move | None, new: Move, *more: Statement) -> None:
        """Replace the move record ``old`` with ``new``, and run ``more`` in the same transaction.

        Raises ConflictError if another record is stored or a guard in ``more`` fails, and
        StoreError.
        """
        text = encode_move(new)
        # Accept the new record too: it is there if the request is sent again after a lost reply.
        guard = [_MOVE_IS_NOT, encode_move(old) if old else "", text]
        await self._execute([guard, [moved.WRITE_MOVE, text], *more])

    async def _execute(self, statements: list[Statement]) -> None:
        error = (await self._client.execute(statements))[-1].error
        if "guard" in error:
            raise self._changed()
        if error:
            raise StoreUnavailable(f"{self.where} refused a change: {error}", hint="try again")

    def _changed(self) -> ConflictError:
        message = f"{self.where} was changed during the move"
        return ConflictError(message, hint="stop what uses it, and run this command again")

    async def close(self) -> None:
        """Close the connections."""
        await self._client.close()


class RqliteMigrationSource(_Side):
    """Implements ``everbell.ports.migration.MigrationSource``."""

    _snapshot: SqliteSnapshot | None = None
    _last_batch = 0

    async def begin(self, move: Move) -> Snapshot:
        """Upgrade the tables, record that the move has begun, and return a copy of the data."""
        old = (await self.inspect(move.at_us)).move
        await prepare(self._client, create=False)
        await self._store_move(old, move)

        # The number of the last write lets `leave` check that nothing has changed since this copy.
        path = self._directory / "source.db"
        self._last_batch = await copies.download(self._client, path)
        examine(path)
        if nodes := inspect(path, move.at_us).nodes:
            raise nodes_running(self.where, nodes)
        self._snapshot = SqliteSnapshot.open(path)
        return self._snapshot

    async def leave(self, move: Move) -> None:
        """Mark the cluster as moved and freeze it. Raises ConflictError if it has changed."""
        unchanged = [f"{GUARD}({copies.LAST_BATCH}) <> ?", self._last_batch]
        await self._store_move(replace(move, state="begun"), move, unchanged, [_FREEZE])

    async def close(self) -> None:
        """Close the downloaded copy and the connections."""
        if self._snapshot is not None:
            self._snapshot.close()
        await super().close()


class RqliteMigrationTarget(_Side):
    """Implements ``everbell.ports.migration.MigrationTarget``."""

    how_to_replace = (
        "use a new cluster: stop this one, and move its directory away on every machine"
    )
    how_to_empty = how_to_replace

    async def state(self, now_us: int) -> TargetState:
        """Describe what the cluster contains already, without changing it."""
        newest = migrations()[-1][0]
        if await copies.is_empty(self._client):
            with contextlib.suppress(DatabaseMissing):
                await prepare(self._client, create=False)  # checks the options of rqlite
            return TargetState(schema=0, newest=newest, rows={}, move=None)

        # Rows in `nodes` don't count as data. Nodes with a valid lease are reported separately.
        inspection = await self.inspect(now_us)
        rows = without_initial_rows(inspection.rows | {"nodes": 0})
        return TargetState(
            schema=inspection.schema,
            newest=newest,
            rows=rows,
            move=inspection.move,
            nodes=inspection.nodes,
        )

    async def fill(self, move: Move, snapshot: Snapshot, progress: Progress) -> Copied:
        """Copy the data into the cluster, which stays frozen until ``done``.

        Raises ConflictError if the cluster has other data, StoreCorrupt if the copy is different.
        """
        # Prepare a file without the history, but with the triggers, the move record, and the extra
        # tables that a cluster needs (`OWN`).
        path = self._directory / "target.db"
        stored_move = replace(move, state="copied")
        snapshot.save(path)
        with copies.editing(path) as db:
            db.execute(OWN + _FREEZE + "".join(f"DELETE FROM {name};" for name in _HISTORY))
            moved.store(db, stored_move)

        # Deleting rows doesn't shrink a file, but saving a copy does.
        small = self._directory / "without-history.db"
        with contextlib.closing(SqliteSnapshot.open(path)) as emptied:
            emptied.save(small)
        path.unlink()

        # The upload replaces the whole database. So the cluster must be empty, or have only the
        # copy from an interrupted attempt at this same move.
        state = await self.state(self._client.clock.now_us())
        old_move = state.move
        is_ours = old_move is not None and (old_move.id, old_move.state) == (move.id, "copied")
        if not is_ours and (state.rows or state.nodes or old_move):
            raise self._changed()
        await self._client.upload(small.read_bytes())

        # Add the history in small requests.
        for shape in snapshot.shapes():
            if shape.part.table in _HISTORY:
                stored = 0
                total = snapshot.count(shape)
                for rows in _parts(snapshot, shape):
                    await self._execute(_inserts(shape, rows))
                    stored += len(rows)
                    progress(shape.part.name, stored, total)

        # Download the result, and compare each table with the source.
        await copies.download(self._client, path)
        read = snapshot.digests()
        compare(read, digests_of(path), self.where)
        return Copied(tables=read)

    async def commit(self, move: Move) -> None:
        """Check that the cluster still has this move's copy; raise ConflictError otherwise.

        ``fill`` has uploaded the record "copied" already. Storing it again only runs the guard,
        which fails if the database was replaced meanwhile.
        """
        await self._store_move(move, move)

    async def done(self, move: Move) -> None:
        """Record that the move is complete, and let nodes write."""
        await self._store_move(replace(move, state="copied"), move, [_THAW])


def _parts(snapshot: Snapshot, shape: Shape) -> Iterator[list[Row]]:
    """Yield all rows of a table, in parts that each fit into a small request."""
    part: list[Row] = []
    size = 0
    for row in chain.from_iterable(snapshot.rows(shape)):
        part.append(row)
        size += len(msgspec.json.encode(row))
        if size >= PART_BYTES:
            yield part
            part = []
            size = 0
    if part:
        yield part


def _inserts(shape: Shape, rows: list[Row]) -> list[Statement]:
    """Return the statements that store rows. They may be sent more than once.

    All rows are one JSON parameter, because rqlite needs far longer to decode statements and
    parameters than SQLite needs to store them.
    """
    names = ", ".join(f'"{name}"' for name in shape.columns)
    insert = f"REPLACE INTO {shape.part.table} ({names})"
    json_rows = [list(row) for row in rows]
    columns: list[str] = []
    for index, kind in enumerate(shape.kinds):
        if kind == "bytea":
            columns.append(f"unhex(value ->> {index})")
            for row in json_rows:
                row[index] = None if row[index] is None else row[index].hex()
        else:
            columns.append(f"value ->> {index}")
    text = msgspec.json.encode(json_rows).decode()
    # Old versions of SQLite end a JSON string at its first NUL.
    if r"\u0000" in text:
        sql = f"{insert} VALUES ({','.join('?' * len(columns))})"
        return [statement(sql, row) for row in rows]
    return [[f"{insert} SELECT {', '.join(columns)} FROM json_each(?)", text]]
