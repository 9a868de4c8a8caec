"""Opens a database file: checks it, applies SQLite's settings, and upgrades its tables.

Two parts of our ``Connection`` class appear throughout. ``keep_locks`` duplicates SQLite's file
locks, which a process loses if any of its code closes a descriptor of the file. ``in_use`` is a
mutex that makes a fork wait while the connection is being used.

A *migration* is a script that upgrades the tables. A database is *moved* if ``everbell migrate``
has transferred its data to another one. That adds an offset to its schema version, which
``moved.schema_of`` removes.
"""

import contextlib
import functools
import os
import re
from collections.abc import Iterator, Sequence
from itertools import chain
from pathlib import Path
from typing import Any

import apsw

from everbell import presence
from everbell.config.service import keep_owner
from everbell.domain.database.upgrade import (
    READ_OLDEST_FORMAT,
    STORE_OLDEST_FORMAT,
    Announce,
    LiveNode,
    announce_upgrade,
    check_newer_tables,
    needs_upgrade,
    unannounced,
)
from everbell.domain.errors import DatabaseMissing, StoreCorrupt, StoreUnavailable
from everbell.domain.messages import Do, Message
from everbell.stores import conditions
from everbell.stores.sqlite import moved
from everbell.stores.sqlite.errors import RESTORE, translated
from everbell.stores.sqlite.file_locks import DISTURBED_READ, Connection
from everbell.stores.sqlite.presence import Presence
from everbell.stores.sqlite.waiting import BusyHandler

APPLICATION_ID = 0x45564231
"""``EVB1`` in the file's header, to recognize databases of other programs."""

QUICK_CHECK_MAX_BYTES = 256 * 1024 * 1024
"""Files up to this size are checked completely at every start (about 1 s). For larger files, only
the header and the schema are checked; run ``PRAGMA integrity_check`` manually."""

LIVE_NODES = conditions.LIVE_NODES + "CAST(strftime('%s', 'now') AS integer) * 1000000"

_READ_WRITE_CREATE = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE
ROWS_PER_INSERT = (64, 8, 1)
"""Only a few sizes, so that their statements stay prepared."""
_SYNCHRONOUS = {"off": 0, "normal": 1, "full": 2, "extra": 3}


@functools.cache
def migrations() -> tuple[tuple[int, str], ...]:
    """Return the numbered migrations, in order. Read once: an upgrade may replace the files."""
    scripts: list[tuple[int, str]] = []
    for item in Path(__file__).with_name("migrations").iterdir():
        match = re.fullmatch(r"(\d{4})_\w+\.sql", item.name)
        if match:
            scripts.append((int(match[1]), item.read_text(encoding="utf-8")))
    return tuple(sorted(scripts))


def connect(path: str, flags: int = _READ_WRITE_CREATE) -> Connection:
    """Open a connection that plans a cached statement once, not again for each new value.

    SQLite would plan again because tables have partial indexes, which takes four times as long as
    finding a job. So a statement that needs a partial index must repeat the index's condition with
    literals, not parameters. Raises apsw.Error.
    """
    db = Connection(path, flags)
    db.config(apsw.SQLITE_DBCONFIG_ENABLE_QPSG, 1)
    return db


def open_writer(
    path: str,
    *,
    synchronous: str,
    busy_timeout_s: float,
    create: bool = True,
    upgrade: Announce | None = unannounced,
    trusts_clean_close: bool = False,
) -> Connection:
    """Open, check and migrate the database; with ``create``, create it if it is missing.

    ``upgrade`` is called with a message before older tables are upgraded. The default upgrades them
    silently, and None raises DatabaseOutdated instead. ``trusts_clean_close``: don't read all
    pages of a file that was closed properly, which takes longer than most commands.

    Raises StoreUnavailable (no such directory, no right, locked), StoreCorrupt (damaged, another
    program's, or a newer version's), ConfigError (moved to another database), DatabaseMissing,
    DatabaseOutdated, ConflictError (an older node must stop first).
    """
    _check_directory(path)
    if not create and not presence.exists(path):
        raise _missing(path)
    _keep_private(path, create=create)
    busy_timeout_ms = int(busy_timeout_s * 1000)
    is_trusted = trusts_clean_close and not _has_log(path)
    with translated(path):
        db = connect(path, _READ_WRITE_CREATE if create else apsw.SQLITE_OPEN_READWRITE)
        with _closed_on_error(db):
            # A file with content must pass the checks before it is changed.
            is_new = create and _is_empty(path)
            db.keep_locks(busy_timeout_ms, enable_wal=is_new)
            with db.in_use:
                if not create and not db.execute("SELECT count(*) FROM sqlite_schema").get:
                    raise _missing(path)
                _prepare(db, path, synchronous, busy_timeout_ms, upgrade, is_trusted=is_trusted)
    return db


def _has_log(path: str) -> bool:
    """Return whether a process has the database open, or has ended without closing it."""
    return Path(f"{Path(path).resolve()}-wal").exists()


def _is_empty(path: str) -> bool:
    file = Path(path)
    return file.is_file() and file.stat().st_size == 0


@contextlib.contextmanager
def _closed_on_error(db: Connection) -> Iterator[None]:
    try:
        yield
    except BaseException:
        db.close()
        raise


def open_memory() -> Connection:
    """Open an empty database that only exists in this process."""
    db = connect(":memory:")
    # A deserialized database can't grow beyond 1 GB, so copy it into an ordinary one.
    with contextlib.closing(connect(":memory:")) as empty:
        empty.deserialize("main", empty_database())
        with db.backup("main", empty, "main") as copying:
            copying.step()
    _prepare(db, ":memory:", "off", 0, None)
    return db


@functools.cache
def empty_database() -> bytes:
    """Return the bytes of a new database. Copying them is much faster than migrating."""
    with contextlib.closing(connect(":memory:")) as db:
        migrate(db)
        return db.serialize("main")


def _keep_private(path: str, *, create: bool) -> None:
    """Let only the owner read the database, which contains jobs with their data and output.

    SQLite gives its log the same mode. Earlier versions used the umask. Errors are ignored here,
    because SQLite reports them in more detail.
    """
    if path == ":memory:":
        return
    with contextlib.suppress(OSError):
        if create and not Path(path).exists():
            # Never open an existing file: closing it would release this process's locks on it.
            os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600))
            keep_owner(Path(path), Path(path))
        for name in (path, f"{path}-wal", f"{path}-shm"):
            file = Path(name)
            if file.exists() and file.stat().st_mode & 0o077:
                file.chmod(0o600)


def _missing(path: str) -> DatabaseMissing:
    hint = Message(t"`{Do('init')}` creates one; `{Do('restore FILE')}` puts a backup there")
    return DatabaseMissing(f"no database at {path}", hint=hint)


def open_reader(path: str, *, busy_timeout_s: float) -> Connection:
    """Open a second connection that only reads."""
    with translated(path):
        db = connect(path, apsw.SQLITE_OPEN_READWRITE)
        with _closed_on_error(db):
            db.keep_locks(int(busy_timeout_s * 1000))
            with db.in_use:
                db.execute("PRAGMA query_only = ON")
                db.execute("PRAGMA cache_size = -16000")
    return db


def open_read_only_file(path: str, *, checks_pages: bool = True) -> Connection:
    """Open a file read-only, such as a backup. No other file is created or changed.

    An older schema is updated in a temporary copy. ``checks_pages`` False: the caller has just read
    the whole file. Raises StoreUnavailable and StoreCorrupt.
    """
    with _reaching(path):
        is_file = presence.is_file(path)
    if not is_file:
        message = f"no file {path}"
        raise StoreUnavailable(message, hint="name an Everbell database, or a backup of one")
    # Without a log file, no process is writing. With one, it is part of the database.
    live = _has_log(path)
    uri = f"{Path(path).absolute().as_uri()}?{'mode=ro' if live else 'immutable=1'}"
    with translated(path):
        flags = apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
        db = connect(uri, flags)
        try:
            _check_header(db, path)
            if checks_pages:
                _check_pages(db, path)
            if db.pragma("application_id") != APPLICATION_ID:
                message = f"{path} is not an Everbell database"
                raise StoreCorrupt(message, hint="name an Everbell database, or a backup")
            if moved.schema_of(db.pragma("user_version")) < migrations()[-1][0]:
                db = _newer_copy(db)
            db.execute("PRAGMA query_only = ON")
        except BaseException:
            db.close()
            raise
    return db


def _newer_copy(old: apsw.Connection) -> Connection:
    """Return a temporary copy with this version's tables, and close the original."""
    new = connect("")  # a private file that SQLite deletes; it may not fit into memory
    with new.backup("main", old, "main") as copying:
        copying.step()
    old.close()
    new.execute(f"PRAGMA user_version = {moved.schema_of(new.pragma('user_version'))}")
    migrate(new)
    return new


@contextlib.contextmanager
def _reaching(path: str) -> Iterator[None]:
    """Raise StoreUnavailable if the block can't find out whether a database exists."""
    try:
        yield
    except OSError as error:
        message = f"the database {path} can't be reached: {error.strerror}"
        raise StoreUnavailable(message, hint="check the permissions of its directory") from error


def _check_directory(path: str) -> None:
    if path == ":memory:":
        return
    parent = Path(path).absolute().parent
    with _reaching(path):
        exists = presence.is_dir(parent)
        is_file = not presence.is_dir(path)
    if not exists:
        message = f"the directory of the database does not exist: {parent}"
        hint = f"mount its disk, or create it: mkdir -p {parent}"
        raise StoreUnavailable(message, hint=hint)
    if not is_file:
        message = f"the database's path is a directory: {path}"
        raise StoreUnavailable(message, hint="name a file inside it, for example everbell.db")


def _prepare(
    db: Connection,
    path: str,
    synchronous: str,
    busy_timeout_ms: int,
    upgrade: Announce | None,
    *,
    is_trusted: bool = False,
) -> None:
    """Check an open database, apply the settings, and run the missing migrations."""
    _check_header(db, path)
    waiting = BusyHandler(path, busy_timeout_ms)
    if _needs_check(db, path, is_trusted=is_trusted):
        try:
            _check_pages(db, path)
        except (StoreCorrupt, *DISTURBED_READ):
            # If this process has lost its read lock, another process's checkpoint can make a sound
            # file look damaged. So check again, under the lock that keeps checkpoints out.
            with db.write_lock(waiting):
                _check_pages(db, path)

    # Refuse a database that was moved away, or that an unfinished move is filling.
    moved.refuse(db, path)
    version = db.pragma("user_version")
    newest = migrations()[-1][0]
    if needs_upgrade(version, newest):
        live_nodes = [LiveNode(*row) for row in db.execute(LIVE_NODES)]
        announce_upgrade(upgrade, path, version, newest, live_nodes)

    db.execute("PRAGMA foreign_keys = ON")
    db.execute("PRAGMA trusted_schema = OFF")
    db.execute("PRAGMA temp_store = MEMORY")
    db.execute("PRAGMA secure_delete = ON").fetchall()
    db.execute("PRAGMA cache_size = -24000")
    if path != ":memory:":
        db.keep_locks(busy_timeout_ms, enable_wal=True)  # a restored file has no log yet
        db.execute("PRAGMA wal_autocheckpoint = 4000").fetchall()
        db.execute("PRAGMA journal_size_limit = 67108864").fetchall()
    db.execute(f"PRAGMA synchronous = {_SYNCHRONOUS[synchronous]}")

    if version < newest:
        with db.write_lock(waiting):
            migrate(db)


def _check_header(db: apsw.Connection, path: str) -> None:
    """Raise StoreCorrupt if a file is another program's, or its tables are too new."""
    with db:  # one query: another process may be creating the tables
        version = moved.schema_of(db.pragma("user_version"))
        owner = db.pragma("application_id")
        tables = db.execute("SELECT count(*) FROM sqlite_schema").get
    if owner != APPLICATION_ID and (owner != 0 or version != 0 or tables):
        message = f"{path} is the database of another program"
        raise StoreCorrupt(message, hint="name another file in the configuration")
    refuse_too_new(db, path, version)


def refuse_too_new(db: apsw.Connection, path: str, version: int) -> None:
    """Raise StoreCorrupt if a later version has upgraded the tables, and doesn't allow this one."""
    newest = migrations()[-1][0]
    if version > newest:
        check_newer_tables(path, version, newest, db.execute(READ_OLDEST_FORMAT).get)


def _needs_check(db: apsw.Connection, path: str, *, is_trusted: bool) -> bool:
    """Return whether to read all pages. A running node has done that; an upgrade always does."""
    is_outdated = db.pragma("user_version") < migrations()[-1][0]
    return is_outdated or not (is_trusted or Presence(path).has_node())


def _check_pages(db: apsw.Connection, path: str) -> None:
    """Read the whole file, unless it is large. Raises StoreCorrupt if it is damaged."""
    size = db.pragma("page_count") * db.pragma("page_size")
    if size <= QUICK_CHECK_MAX_BYTES:
        check_result = db.execute("PRAGMA quick_check(1)").get
        if check_result != "ok":
            what = str(check_result).removeprefix("*** in database main ***").strip()
            raise StoreCorrupt(f"{path} is damaged: {what}", hint=RESTORE)


def migrate(db: apsw.Connection, upto: int | None = None) -> None:
    """Apply missing migrations, each in its own transaction.

    A new database gets all of them in one, so that no other process takes it for an old one.
    Several processes may do this at once, so the version is read again within the transaction.
    """
    version = db.pragma("user_version")
    missing = [
        (number, sql)
        for number, sql in migrations()
        if number > version and (upto is None or number <= upto)
    ]
    transactions = [[step] for step in missing] if version else [missing]
    for steps in transactions:
        db.execute("BEGIN IMMEDIATE")
        try:
            for number, sql in steps:
                if db.pragma("user_version") < number:
                    db.execute(sql)
                    db.execute(STORE_OLDEST_FORMAT)
                    db.execute(f"PRAGMA application_id = {APPLICATION_ID}")
                    db.execute(f"PRAGMA user_version = {number}")
            db.execute("COMMIT")
        except BaseException:
            if db.in_transaction:
                db.execute("ROLLBACK")
            raise


def insert_rows(sql: apsw.Cursor, insert: str, row: str, values: Sequence[tuple[Any, ...]]) -> None:
    """Insert many rows with each statement; ``row`` is repeated at the ``{}`` of ``insert``.

    Fewer statements are faster, because on a busy node this thread waits for the GIL after each.
    """
    at = 0
    for size in ROWS_PER_INSERT:
        while len(values) - at >= size:
            statement = insert.format(",".join([row] * size))
            sql.execute(statement, tuple(chain(*values[at : at + size])))
            at += size
