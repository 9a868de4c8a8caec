"""The locks that repeat SQLite's own block no writer needlessly, and leave nothing behind.

The *log* is SQLite's write-ahead log, the file `-wal`. The *write lock* is Everbell's own lock on
the log, which a writer takes in addition to SQLite's. A *note* is a row that a test writes.
"""

import asyncio
import errno
import fcntl
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from unittest.mock import Mock

import apsw
import psutil
import pytest

from everbell.config import file_systems
from everbell.domain.errors import StoreCorrupt, StoreUnavailable
from everbell.stores.sqlite import SqliteStore
from everbell.stores.sqlite.backup import back_up
from everbell.stores.sqlite.connection import open_reader, open_writer
from everbell.stores.sqlite.worker import Transaction
from support.contracts.making import project

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux gets additional locks")

# A program that forks "before" or "during" a write transaction, and then stays in that transaction.
# Both processes print "ready". The child then waits for input, and echoes it to show that it lives.
FORKING_WRITER = """
import os, sys
from everbell.stores.sqlite.connection import open_writer
from everbell.stores.sqlite.worker import Transaction

path, moment = sys.argv[1:]

def fork():
    if not os.fork():
        os.write(1, b"ready\\n")
        os.write(1, os.read(0, 100))
        os._exit(0)

def write(sql):
    sql.execute("INSERT INTO meta VALUES ('killed', 'note')")
    if moment == "during":
        fork()
    os.write(1, b"ready\\n")
    os.wait()

writer = Transaction(open_writer(path, synchronous="off", busy_timeout_s=5), path, write=True)
if moment == "before":
    fork()
writer.run(write)
"""


def writing(path):
    """Open a writer for a `with` block. It waits only 20 ms for a lock."""
    db = open_writer(str(path), synchronous="off", busy_timeout_s=0.02)
    return closing(Transaction(db, str(path), write=True))


def add_note(writer, name):
    writer.run(lambda sql: sql.execute("INSERT INTO meta VALUES (?, 'note')", (name,)))


def notes(sql):
    return {name for (name,) in sql.execute("SELECT key FROM meta WHERE value = 'note'")}


def is_write_locked(path):
    with Path(f"{path}-wal").open("rb") as log:
        try:
            fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def can_pause_for_a_fork(writer):
    """Return whether another thread gets the mutex that a fork takes to pause this connection."""

    def try_mutex():
        is_acquired = writer.db.in_use.acquire(blocking=False)
        if is_acquired:
            writer.db.in_use.release()
        return is_acquired

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(try_mutex).result()


@contextmanager
def blocked_once(writer, observe):
    """Hold SQLite's lock until the writer waits for it. Yield a list of what `observe` saw then."""
    observations = []
    with closing(apsw.Connection(writer.path)) as blocker:
        blocker.execute("BEGIN IMMEDIATE")

        def on_wait(_tries):
            observations.append(observe())
            blocker.execute("ROLLBACK")
            return True  # the writer tries again

        writer.waiting = Mock(side_effect=on_wait)
        yield observations


def database_files(path):
    return list(path.parent.glob(f"{path.name}*"))


def check_two_writers(path):
    """Both write, but never at the same time, and they leave one complete file."""
    with writing(path) as first, writing(path) as second:
        add_note(first, "first")
        with pytest.raises(StoreUnavailable, match="locked"):
            first.run(lambda _: add_note(second, "overlapping"))
        add_note(second, "second")
        assert first.empty_log()

    assert database_files(path) == [path]
    with closing(apsw.Connection(str(path))) as db:
        assert notes(db) == {"first", "second"}


@pytest.fixture
def mounts(tmp_path, monkeypatch):
    """The file that replaces Linux's list of mounts."""
    monkeypatch.setattr(file_systems, "MOUNTS", tmp_path / "mountinfo")
    file_systems.is_network_device.cache_clear()
    yield file_systems.MOUNTS
    file_systems.is_network_device.cache_clear()


@pytest.fixture
def reader(sqlite_file):
    """A reader of a database that has the note "stored"."""
    with writing(sqlite_file) as writer:
        add_note(writer, "stored")
    with closing(open_reader(str(sqlite_file), busy_timeout_s=0.02)) as db:
        yield Transaction(db, str(sqlite_file), write=False)


@pytest.mark.parametrize("code", [errno.EINVAL, errno.ENOLCK, errno.EOPNOTSUPP])
@pytest.mark.parametrize("calls", ["fcntl", "flock", "fcntl flock"])
def test_writing_works_where_a_lock_is_unsupported(sqlite_file, monkeypatch, calls, code):
    unsupported = Mock(side_effect=OSError(code, os.strerror(code)))
    for name in calls.split():
        monkeypatch.setattr(fcntl, name, unsupported)

    check_two_writers(sqlite_file)

    assert unsupported.called


@pytest.mark.parametrize(
    ("kind", "gets_locks"),
    [("ext4", True), *((kind, False) for kind in sorted(file_systems.NETWORK_FILE_SYSTEMS))],
)
def test_only_a_local_file_gets_additional_locks(
    sqlite_file, mounts, monkeypatch, kind, gets_locks
):
    # The database is on the second mount. The first is an unrelated network file system.
    device = sqlite_file.stat().st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    mounts.write_text(
        "35 1 999:1 / /other rw - nfs server:/other rw\n"
        f"36 1 {number} / /data rw shared:1 - {kind} source rw\n"
    )
    monkeypatch.setattr(fcntl, "flock", Mock(wraps=fcntl.flock))
    monkeypatch.setattr(fcntl, "fcntl", Mock(wraps=fcntl.fcntl))

    check_two_writers(sqlite_file)

    assert fcntl.flock.called == gets_locks
    assert fcntl.fcntl.called == gets_locks


@pytest.mark.parametrize("moment", ["before", "during"], ids=["fork, then write", "fork in write"])
def test_the_child_of_a_killed_writer_blocks_no_writer(sqlite_file, moment):
    words = [sys.executable, "-c", FORKING_WRITER, sqlite_file, moment]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        # Wait until the child exists, and the parent is in its transaction.
        assert parent.stdout.readline() == b"ready\n"
        assert parent.stdout.readline() == b"ready\n"
        assert is_write_locked(sqlite_file)

        # Once the parent is killed, other writers can use the database.
        parent.kill()
        parent.wait()
        check_two_writers(sqlite_file)

        # The child was alive all that time: it still answers on the pipes that it has inherited.
        echo, _ = parent.communicate(b"the child is alive", timeout=30)
        assert echo == b"the child is alive"


def test_a_writer_that_waits_for_sqlites_lock_does_not_hold_the_write_lock(sqlite_file):
    with (
        writing(sqlite_file) as writer,
        blocked_once(writer, lambda: is_write_locked(sqlite_file)) as was_locked_while_waiting,
    ):
        is_locked_in_transaction = writer.run(lambda _: is_write_locked(sqlite_file))

    assert was_locked_while_waiting == [False]
    assert is_locked_in_transaction


def test_a_waiting_writer_releases_the_mutex_that_a_fork_needs(sqlite_file):
    with (
        writing(sqlite_file) as writer,
        blocked_once(writer, lambda: can_pause_for_a_fork(writer)) as could_fork_while_waiting,
    ):
        stored_notes = writer.run_unflushed(notes)

    assert could_fork_while_waiting == [True]
    assert stored_notes == set()


@pytest.mark.parametrize("error", [apsw.CorruptError, apsw.IOError, apsw.NotADBError])
def test_a_disturbed_read_is_repeated_under_the_write_lock(reader, error):
    was_locked = []

    def read_but_fail_at_first(sql):
        was_locked.append(is_write_locked(reader.path))
        if len(was_locked) == 1:
            raise error("disturbed")
        return notes(sql)

    stored_notes = reader.run(read_but_fail_at_first)

    assert stored_notes == {"stored"}
    assert was_locked == [False, True]
    assert not is_write_locked(reader.path)


def test_a_read_that_fails_twice_reports_the_damage(reader):
    read = Mock(side_effect=apsw.CorruptError("malformed"))

    with pytest.raises(StoreCorrupt):
        reader.run(read)

    assert read.call_count == 2
    assert not is_write_locked(reader.path)


def test_a_clean_close_leaves_one_complete_file_and_no_descriptor(sqlite_file):
    stores = []  # kept, so that the garbage collector closes nothing
    process = psutil.Process()
    before = process.num_fds()

    async def write_with_two_stores_and_close():
        for name in ("first", "second"):
            store = await SqliteStore.open(sqlite_file)
            stores.append(store)
            await store.for_requests().add_project(project(name))
        for store in stores:
            await store.close()

    asyncio.run(write_with_two_stores_and_close())

    assert process.num_fds() <= before  # those of earlier tests may have been collected
    assert database_files(sqlite_file) == [sqlite_file]
    with closing(apsw.Connection(str(sqlite_file))) as db:
        assert db.execute("SELECT count(*) FROM projects").get == 2


def test_no_backup_is_made_without_the_log_that_a_writer_uses(sqlite_file, tmp_path):
    with writing(sqlite_file) as writer:
        add_note(writer, "only in the log")
        Path(f"{sqlite_file}-wal").unlink()

        with pytest.raises(StoreUnavailable, match="removed or replaced"):
            back_up(sqlite_file, tmp_path / "backup.db")
