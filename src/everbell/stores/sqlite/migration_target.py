"""Moves all data into a new SQLite file, for ``everbell migrate``.

A *move record* (``Move``) in the file says how far the move has come. The steps are:

1. ``fill`` writes a copy under a temporary name, and checks it.
2. ``commit`` records "copied", and gives the file its real name. Nodes still refuse to start on it.
3. ``done`` records "done", after the source has been marked as moved. Nodes can then use the file.

``migrations`` is about something else: it returns the scripts that upgrade the tables.
"""

from contextlib import closing
from pathlib import Path

import apsw

from everbell import presence
from everbell.config.service import keep_owner
from everbell.domain.database.migration import Move, compare
from everbell.domain.errors import ConflictError, NotFoundError
from everbell.ports.migration import Copied, Progress, Snapshot, TargetState
from everbell.stores.sqlite import moved
from everbell.stores.sqlite.backup import link_file, remove_database, sync_file
from everbell.stores.sqlite.connection import connect, migrations
from everbell.stores.sqlite.errors import translated
from everbell.stores.sqlite.migration_source import inspect
from everbell.stores.sqlite.snapshot import digests_of


class SqliteMigrationTarget:
    """Implements ``everbell.ports.migration.MigrationTarget``."""

    how_to_replace = "name a new file, or move this one away"
    how_to_empty = how_to_replace

    def __init__(self, path: Path) -> None:
        self._path = path
        self._staged = path.with_name(f".{path.name}.moving")
        self.where = f"sqlite:///{path}"

    async def state(self, now_us: int) -> TargetState:
        """Describe what the target's path contains already, without changing it."""
        path = self._path
        newest = migrations()[-1][0]
        if not presence.is_dir(path.parent):
            raise NotFoundError(f"{path.parent} doesn't exist", hint="create the directory first")
        if presence.is_dir(path):
            raise ConflictError(f"{path} is a directory", hint="name a new file in it")
        if path.exists():
            inspection = inspect(path, now_us)
            return TargetState(
                schema=inspection.schema, newest=newest, rows=inspection.rows, move=inspection.move
            )
        if path.with_name(f"{path.name}-wal").exists():
            # SQLite would apply it to the new file.
            message = f"{path}-wal is the log of another database"
            raise ConflictError(message, hint=self.how_to_empty)
        return TargetState(schema=0, newest=newest, rows={}, move=None)

    async def fill(
        self,
        move: Move,
        snapshot: Snapshot,
        progress: Progress,  # noqa: ARG002  (SQLite copies it in one step)
    ) -> Copied:
        """Write the temporary copy. Raises StoreCorrupt if it differs from the source."""
        # If this same move was interrupted after `commit`, its copy is here already. Nodes may have
        # used the source since, so replace that copy. No node can have used the copy.
        state = await self.state(move.at_us)
        if state.move is not None and (state.move.id, state.move.state) == (move.id, "copied"):
            remove_database(self._path)

        remove_database(self._staged)
        snapshot.save(self._staged)
        read = snapshot.digests()
        compare(read, digests_of(self._staged), self.where)
        return Copied(tables=read)

    async def commit(self, move: Move) -> None:
        """Give the copy its real name. Raises ConflictError if another file has that name."""
        _store_move(self._staged, move)
        keep_owner(self._staged, self._path)
        link_file(self._staged, self._path)
        remove_database(self._staged)
        sync_file(self._path.parent)

    async def done(self, move: Move) -> None:
        """Record that the move is complete, so that nodes can start on the file."""
        _store_move(self._path, move)

    async def close(self) -> None:
        """Remove the temporary copy, if it wasn't committed."""
        if self._staged.exists():
            remove_database(self._staged)


def _store_move(path: Path, move: Move) -> None:
    """Store the move record, and write the whole file to the disk."""
    with translated(str(path)), closing(connect(str(path), apsw.SQLITE_OPEN_READWRITE)) as db:
        db.execute("PRAGMA busy_timeout = 5000; PRAGMA synchronous = EXTRA").fetchall()
        moved.store(db, move)
