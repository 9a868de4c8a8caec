"""Checks the health of a database file and the jobs in it; changes nothing."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import apsw
from msgspec.structs import replace

from everbell.domain.errors import StoreCorrupt
from everbell.domain.ledger.rewind import AHEAD_US
from everbell.ports.checkup import NAMES, Checkup, Names
from everbell.stores import rows
from everbell.stores.sqlite import cluster, moved
from everbell.stores.sqlite.compact import spare_bytes
from everbell.stores.sqlite.connection import APPLICATION_ID, connect, migrations
from everbell.stores.sqlite.errors import translated
from everbell.stores.sqlite.presence import Presence
from everbell.stores.sqlite.rewind import NEVER_RAN

CHECKED_BYTES = 2 * 1024**3
"""Larger files aren't checked completely, because that would take minutes."""


def check_up(path: Path, now_us: int) -> Checkup:
    """Check a database file.

    Raises ConfigError if ``everbell migrate`` has moved the data to another database, or has not
    finished a move into this file. Also raises StoreCorrupt and StoreUnavailable.
    """
    with _reading(path) as db, translated(str(path)):
        if db.pragma("application_id") != APPLICATION_ID:
            raise StoreCorrupt(f"{path} is not an Everbell database", hint="check database.url")
        moved.refuse(db, str(path))
        size = path.stat().st_size
        wal = path.with_name(path.name + "-wal")
        integrity = ""
        if size <= CHECKED_BYTES:
            integrity = str(db.execute("PRAGMA quick_check(1)").get)
        version = db.pragma("user_version")
        newest = migrations()[-1][0]
        if version != newest:  # its tables are from another version
            return _file_checkup((size, wal), (version, newest), integrity)
        checkup = examine(db.cursor(), now_us)
        return replace(
            checkup,
            nodes=tuple(Presence(str(path)).as_seen(checkup.nodes)),
            size_bytes=size,
            spare_bytes=spare_bytes(db),
            wal_bytes=wal.stat().st_size if wal.exists() else 0,
            integrity=integrity,
            locked_by=_lockers(db, path),
        )


def examine(sql: apsw.Cursor, now_us: int) -> Checkup:
    """Check the jobs and nodes in a database with the current schema."""
    newest = migrations()[-1][0]
    check = sql.execute("SELECT value FROM meta WHERE key = 'secret_check'").get
    # `_names` always binds one value. A query that needs none uses `?1` as a condition and
    # receives 1, which is true.
    return Checkup(
        schema=newest,
        newest=newest,
        secret_check=str(check or ""),
        nodes=tuple(cluster.list_nodes(sql)),
        orphans=_names(sql, _ORPHANS, now_us),
        parked=_names(sql, "SELECT name FROM jobs WHERE parked <> '' AND ?1 ORDER BY id", 1),
        quarantined=_names(
            sql, "SELECT name FROM jobs WHERE quarantined <> '' AND ?1 ORDER BY id", 1
        ),
        never=_names(sql, _NEVER, 1),
        ahead=_names(sql, _AHEAD, now_us + AHEAD_US),
        early=_names(sql, _EARLY, now_us + AHEAD_US),
        holds=_names(sql, _HOLDS, 1),
        without_exec=_names(sql, _WITHOUT_EXEC, now_us),
        interpreters=tuple(row[0] or "" for row in sql.execute(_INTERPRETERS)),
    )


_HOLDS = (
    "SELECT CASE scope WHEN 'job' THEN (SELECT name FROM jobs WHERE id = target_id)"
    " WHEN 'project' THEN 'project ' || (SELECT name FROM projects WHERE id = target_id)"
    " ELSE 'everything' END || coalesce(' (' || nullif(reason, '') || ')', '')"
    " FROM holds WHERE ?1 ORDER BY id"
)
_ORPHANS = (
    "SELECT jobs.name FROM runs JOIN jobs ON jobs.id = runs.job_id"
    f" WHERE runs.state IN {rows.ACTIVE_STATES} AND NOT EXISTS (SELECT 1 FROM nodes"
    " WHERE nodes.id = runs.node AND nodes.lease_until_us >= ?1"
    " AND nodes.state NOT IN ('dead', 'left'))"
)
_NEVER = (
    "SELECT name FROM jobs JOIN definitions d ON d.job_id = jobs.id WHERE run_on NOT LIKE 'each%'"
    " AND enabled = 1 AND next_slot_us IS NULL AND parked = '' AND quarantined = ''"
    " AND json_valid(d.definition) AND json_extract(d.definition, '$.schedule') IS NOT NULL"
    " AND NOT EXISTS (SELECT 1 FROM runs WHERE runs.job_id = jobs.id) AND ?1 ORDER BY jobs.id"
)
"""Enabled jobs that have never run, and whose schedule has no more slots."""
_AHEAD = (
    "SELECT name FROM jobs WHERE id IN (SELECT job_id FROM runs"
    f" WHERE slot_us > ?1 AND {NEVER_RAN}) ORDER BY id"
)
"""Jobs with a slot after the time ``?1`` that is already missed, skipped or queued.

A clock that was ahead recorded such a slot.
"""
_EARLY = (
    "SELECT name FROM jobs WHERE id IN (SELECT job_id FROM runs WHERE slot_us > ?1"
    " AND trigger_id = '' AND started_us < slot_us) ORDER BY id"
)
"""Jobs that ran early: a run for a slot after the time ``?1`` started before that slot."""
_WITHOUT_EXEC = (
    "SELECT iif(c.name = '', c.api_key, c.name) FROM credentials c"
    " WHERE c.project_id IS NOT NULL AND c.archived = 0 AND coalesce(c.expires_us > ?1, 1)"
    " AND c.id <= (SELECT CAST(value AS INTEGER) FROM meta WHERE key = 'credentials_before_exec')"
    " AND c.scopes NOT LIKE '%exec%' AND (c.scopes LIKE '%write%' OR c.scopes LIKE '%admin%')"
    " AND EXISTS (SELECT 1 FROM jobs JOIN definitions d ON d.job_id = jobs.id"
    " WHERE jobs.project_id = c.project_id AND json_valid(d.definition)"
    " AND (json_extract(d.definition, '$.action.kind') <> 'http'"
    " OR json_extract(d.definition, '$.check.kind') <> 'http')) ORDER BY c.id"
)
"""Credentials that lost the right to store some jobs when the scope ``exec`` was introduced.

Each belongs to one project, is valid at the time ``?1``, and has ``write`` or ``admin`` but not
``exec``. Its project has a job whose action or check is not an HTTP request.
"""
_INTERPRETERS = (
    "SELECT DISTINCT json_extract(definition, '$.action.interpreter') FROM definitions"
    " WHERE json_valid(definition) AND json_extract(definition, '$.action.kind') = 'script'"
)


def _file_checkup(sizes: tuple[int, Path], schema: tuple[int, int], integrity: str) -> Checkup:
    """Return a checkup of the file alone, without its jobs and nodes.

    ``sizes`` is the size of the database in bytes, and the path of its write-ahead log.
    ``schema`` is the schema version of the file, and the newest version that this release knows.
    """
    size, wal = sizes
    return Checkup(
        size_bytes=size,
        wal_bytes=wal.stat().st_size if wal.exists() else 0,
        schema=schema[0],
        newest=schema[1],
        integrity=integrity,
    )


def _names(sql: apsw.Cursor, query: str, value: int) -> Names:
    """Run a query with ``value`` as ``?1``. Return the number of rows and the first few names."""
    count = int(sql.execute(f"SELECT count(*) FROM ({query})", (value,)).get)
    some = sql.execute(f"SELECT * FROM ({query}) LIMIT {NAMES}", (value,)).fetchall()
    return Names(count=count, names=tuple(str(name) for (name,) in some))


def _lockers(db: apsw.Connection, path: Path) -> tuple[int, ...] | None:
    """Return the processes that block writing for a second; None = writing works."""
    try:
        db.execute("BEGIN IMMEDIATE")
    except apsw.BusyError:
        return tuple(processes_using(path))
    db.execute("ROLLBACK")
    return None


def processes_using(path: Path) -> Iterator[int]:
    """Yield the other processes that have the file open and are visible to this user."""
    wanted = str(path.resolve())
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            opened = {str(descriptor.readlink()) for descriptor in (entry / "fd").iterdir()}
        except OSError:
            continue  # it ended, or belongs to another user
        if wanted in opened and int(entry.name) != os.getpid():
            yield int(entry.name)


@contextmanager
def _reading(path: Path) -> Iterator[apsw.Connection]:
    with translated(str(path)):
        db = connect(str(path), apsw.SQLITE_OPEN_READWRITE)
    try:
        db.set_busy_timeout(1000)
        yield db
    finally:
        db.close()
