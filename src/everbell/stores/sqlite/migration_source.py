"""Moves all data out of a SQLite file, for ``everbell migrate``.

``begin`` locks the file and provides its content. Once the target has a checked copy, ``leave``
marks the file as moved, so that no node starts on it again. A ``Move`` record in the file says how
far this has come.

The functions ``migrate`` and ``migrations`` are about something else: upgrading the tables.
"""

from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
from msgspec.structs import replace

from everbell import presence
from everbell.domain.database.migration import PARTS, Move, decode_move
from everbell.domain.errors import ConflictError, NotFoundError, StoreCorrupt
from everbell.domain.messages import Do, Message
from everbell.ports.migration import Source
from everbell.stores import rows
from everbell.stores.sqlite import moved
from everbell.stores.sqlite.checkup import processes_using
from everbell.stores.sqlite.connection import APPLICATION_ID, connect, migrate, migrations
from everbell.stores.sqlite.errors import translated
from everbell.stores.sqlite.presence import Presence
from everbell.stores.sqlite.snapshot import TABLES, SqliteSnapshot

_WITH_ROLES = 7
"""The first schema in which nodes have roles."""


def describe(sql: apsw.Cursor, where: str, now_us: int, presence: Presence | None = None) -> Source:
    """Return a summary of a database, such as its row counts and live nodes. Raises StoreCorrupt.

    ``users``, the processes that have the file open, is left as None. With ``presence``, a node
    whose process has ended doesn't count as live, even if its lease is still valid.
    """
    schema = _schema(sql, where)
    tables = {str(name) for (name,) in sql.execute(TABLES)}
    without_agents = " AND roles NOT LIKE '%agent%'" if schema >= _WITH_ROLES else ""
    leased: list[Any] = sql.execute(
        "SELECT id, name FROM nodes WHERE lease_until_us >= ? AND state NOT IN ('dead', 'left')"
        f"{without_agents} ORDER BY name",
        (now_us,),
    ).fetchall()
    killed = presence.died(node_id for node_id, _ in leased) if presence else []
    active = f"SELECT count(*) FROM runs WHERE state IN {rows.ACTIVE_STATES}"
    check = "SELECT value FROM meta WHERE key = 'secret_check'"
    return Source(
        where=where,
        schema=schema,
        newest=migrations()[-1][0],
        rows={
            part.name: int(sql.execute(f"SELECT count(*) FROM {part.name}").get)
            for part in PARTS
            if part.name in tables
        },
        active=int(sql.execute(active).get),
        queued=int(sql.execute("SELECT count(*) FROM runs WHERE state = 'queued'").get),
        nodes=tuple(name for node_id, name in leased if node_id not in killed),
        users=None,
        secret_check=str(sql.execute(check).get or ""),
        move=decode_move(sql.execute(moved.READ_MOVE).get),
    )


def inspect(path: Path, now_us: int) -> Source:
    """Return the content of a file, even while nodes use it; changes nothing.

    Raises NotFoundError, StoreCorrupt, StoreUnavailable.
    """
    with closing(_connected(path)) as db, translated(str(path)):
        inspection = describe(db.cursor(), f"sqlite:///{path}", now_us, Presence(str(path)))
    return replace(inspection, users=tuple(processes_using(path)))


def _connected(path: Path) -> apsw.Connection:
    if not presence.is_file(path):
        hint = "name the database of the installation to be moved: sqlite:///everbell.db"
        raise NotFoundError(f"no database {path}", hint=hint)
    with translated(str(path)):
        return connect(str(path), apsw.SQLITE_OPEN_READWRITE)


def _schema(sql: apsw.Cursor, path: str) -> int:
    if sql.execute("PRAGMA application_id").get != APPLICATION_ID:
        message = f"{path} is not an Everbell database"
        raise StoreCorrupt(message, hint="use the database.url of its node")
    newest = migrations()[-1][0]
    version = moved.schema_of(sql.execute("PRAGMA user_version").get)
    if version > newest:
        message = f"{path} has schema version {version}, this Everbell knows {newest}"
        raise StoreCorrupt(message, hint="move it with the newer Everbell that upgraded it")
    return version


class SqliteMigrationSource:
    """Implements ``everbell.ports.migration.MigrationSource``."""

    def __init__(self, path: Path) -> None:
        """Raises NotFoundError, StoreUnavailable."""
        self._db = _connected(path)
        self._path = path
        self.where = f"sqlite:///{path}"

    async def inspect(self, now_us: int) -> Source:
        """Return a summary of the file without changing it."""
        return inspect(self._path, now_us)

    async def begin(self, move: Move) -> SqliteSnapshot:
        """Lock the file, upgrade its tables, record that the move has begun, and return the data.

        Raises ConflictError if another process has the file open, even a suspended node whose lease
        has expired. Raises ConfigError if the file was moved meanwhile.
        """
        db = self._db
        path = str(self._path)
        with translated(path):
            self._lock()
            moved.refuse(db, path)
            migrate(db)
            moved.store(db, move)
        return SqliteSnapshot(db, path)

    def _lock(self) -> None:
        db = self._db
        path = str(self._path)
        db.set_busy_timeout(500)
        _schema(db.cursor(), path)
        try:
            # The log can only be merged if no other process has the file open. Then the file stays
            # locked for other processes until it is closed.
            db.execute("PRAGMA locking_mode = EXCLUSIVE").fetchall()
            mode = db.execute("PRAGMA journal_mode = DELETE").get
            db.execute("BEGIN EXCLUSIVE")
            db.execute("COMMIT")
        except apsw.BusyError:
            mode = "busy"
        if mode != "delete":
            message = f"{path} is in use: a node runs, or another program has it open"
            hint = Message(t"stop every node with `{Do('stop')}`, then move")
            raise ConflictError(message, hint=hint)
        db.execute("PRAGMA synchronous = EXTRA")

    async def leave(self, move: Move) -> None:
        """Mark the file as moved. The lock from ``begin`` has kept it unchanged."""
        with translated(str(self._path)) as watch, self._db:
            moved.store(self._db, move)
            # The commit follows at the end of this block. If the disk fails then, report that the
            # outcome is unknown.
            watch.committing = True

    async def close(self) -> None:
        """Close the file, which releases its lock."""
        self._db.close()
