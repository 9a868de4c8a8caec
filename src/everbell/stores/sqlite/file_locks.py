"""Keeps SQLite's locks if other code in this process reads the database's files, as a backup does.

SQLite uses POSIX locks, and a process loses all of those on a file when it closes *any* descriptor
of that file. So this module repeats them with locks that belong to one open file description (OFD
locks and ``flock``). The names are those of https://sqlite.org/walformat.html:

SQLite's lock    | without it, another process     | repeated as
---------------- | ------------------------------- | ---
SHARED           | deletes the WAL when it closes  | an OFD lock on the same bytes
dead-man switch  | empties the WAL-index (`-shm`)  | an OFD lock on the same byte
WRITE, CKPT      | writes at the same time         | the *write lock*: ``flock`` on the WAL
EXCLUSIVE,       | opens a WAL that is being       | the *connect lock*: an OFD lock on an unused
RECOVER          | deleted or recovered            | byte, while a connection opens or closes

Every SQLite respects the first two. The others can't use SQLite's own bytes, because they would
block this process too, so only Everbell respects them. READ locks aren't repeated, because that
would delay all checkpoints.

Outside Linux, on network file systems, and where a lock is unsupported, only SQLite's locks exist.
"""

import contextlib
import fcntl
import itertools
import os
import struct
import sys
import threading
import zlib
from collections.abc import Callable, Iterator
from typing import NamedTuple
from weakref import WeakKeyDictionary

import apsw

from everbell.config.file_systems import is_network_device
from everbell.core.forks import ChildKind, child_kind
from everbell.domain.errors import StoreUnavailable

Wait = Callable[[int], bool]
"""A busy handler: it gets the number of earlier tries, pauses, and returns whether to try again."""

DISTURBED_READ = (apsw.CorruptError, apsw.IOError, apsw.NotADBError)
"""What a read can raise if it loses its READ lock before another process's checkpoint. Repeat it
under the write lock, which keeps checkpoints out."""

_SHARED = range(0x4000_0002, 0x4000_0200)
"""In the database's lock-byte page. A lock needs no data, so the file may be shorter."""
_DEAD_MAN_SWITCH = range(128, 129)
"""In the WAL-index."""
_CONNECT = range(0x4000_0400, 0x4000_0401)
_WAL_BYTES = range(0x5000_0000, 0x7000_0000)
"""Each process locks one of these bytes of the database, to show others which WAL it has open."""

# Portable builds of Python lack these names. The numbers are the same on every Linux.
_F_OFD_GETLK = 36
_F_OFD_SETLK = 37
_FLOCK = struct.Struct("hhqqi0q")
"""C's ``struct flock``: type, whence, start, length and process id."""

_CONNECT_PAUSE_MS = 2
_CLOSE_WAIT_MS = 1000
"""Opening and closing take milliseconds, so a longer wait means that the holder is suspended."""
_FORK_WAIT_S = 1.0
"""How long a fork waits for a connection's current transaction."""


class FileId(NamedTuple):
    """What identifies a file, whatever its name."""

    device: int
    inode: int


class Descriptors(NamedTuple):
    """The open files of a database. Never close one: that would release SQLite's locks."""

    database: int
    log: int
    wal_index: int


def file_id(path: str) -> FileId | None:
    """Return the id of the file with this name; None = no such file."""
    try:
        status = os.stat(path)  # noqa: PTH116 - ten times a second, a Path costs more than the call
    except FileNotFoundError:
        return None
    return FileId(status.st_dev, status.st_ino)


class _ProcessLocks:
    """The locks that all connections of this process to one database share.

    The descriptors stay open until the last connection has closed, because closing one would
    release SQLite's locks.
    """

    def __init__(self, database: FileId) -> None:
        self.database = database
        self.connections = 0
        self.keepers = 0
        """How many of the connections have called ``keep_locks``."""
        self.descriptor: int | None = None
        """That of the database; None = this process takes no locks."""
        self.index_descriptors: list[int] = []
        self._own_wal_byte: int | None = None

    def enable(self, path: str) -> None:
        """Open the database, if it can have our locks."""
        is_possible = sys.platform == "linux" and not is_network_device(self.database.device)
        if is_possible and self.descriptor is None:
            with contextlib.suppress(OSError):  # it is read-only, so this process writes nothing
                self.descriptor = os.open(path, os.O_RDWR)

    def acquire(self, path: str) -> None:
        """Take SHARED and the dead-man switch, and lock the WAL's byte. Raises OSError."""
        index = _open_for_writing_if_allowed(f"{path}-shm")
        self.index_descriptors.append(index)
        self._own_wal_byte = _wal_byte(path)
        _set_lock(index, fcntl.F_RDLCK, _DEAD_MAN_SWITCH)
        _set_lock(self.descriptor, fcntl.F_RDLCK, _SHARED)
        _set_lock(self.descriptor, fcntl.F_RDLCK, range(self._own_wal_byte, self._own_wal_byte + 1))

    def release(self) -> None:
        """Undo ``acquire``, so that SQLite can merge and delete the WAL when it closes."""
        for index in self.index_descriptors:
            _set_lock(index, fcntl.F_UNLCK, _DEAD_MAN_SWITCH)
        _set_lock(self.descriptor, fcntl.F_UNLCK, _SHARED)
        _set_lock(self.descriptor, fcntl.F_UNLCK, _WAL_BYTES)
        self._own_wal_byte = None

    def refuse_second_wal(self, path: str) -> None:
        """Raise StoreUnavailable if some process uses a WAL that no longer has its name."""
        locked_byte = self._own_wal_byte or _first_locked_byte(self.descriptor, _WAL_BYTES)
        if locked_byte is not None and locked_byte != _wal_byte(path):
            message = f"{path}-wal or -shm was removed or replaced while a process uses it"
            hint = "stop every node without killing it, so that it saves its data; then try again"
            raise StoreUnavailable(message, hint=hint)

    def close(self) -> None:
        """Close the descriptors. In a forked child, that leaves the parent's locks as they are."""
        while self.index_descriptors:
            os.close(self.index_descriptors.pop())
        if self.descriptor is not None:
            os.close(self.descriptor)
            self.descriptor = None


class Connection(apsw.Connection):
    """A connection that can keep its locks. Raises apsw.Error and StoreUnavailable."""

    _locks: _ProcessLocks | None = None
    """None = it has no file, or is closed."""

    def __init__(self, path: str, flags: int) -> None:
        self.in_use = threading.RLock()
        """Hold this during a transaction, so that the process doesn't fork in the middle."""
        self._wal_descriptor: int | None = None
        self._files: dict[str, FileId | None] = {}
        self._has_wal = False
        with _process.mutex:
            _process.close_idle_inherited()
            super().__init__(path, flags=flags, statementcachesize=200)
            database = file_id(self.filename)
            if database is None:
                return
            self._locks = _process.add(self, database)
            if flags & apsw.SQLITE_OPEN_READWRITE:
                self._files[path] = database
                self._locks.enable(self.filename)

    def keep_locks(self, timeout_ms: int, *, enable_wal: bool = False) -> None:
        """Repeat SQLite's locks until ``close``, if the database is in WAL mode.

        Call it before the first statement. ``enable_wal`` changes to WAL mode, under the connect
        lock. ``timeout_ms`` also becomes the connection's busy timeout.
        """
        if self._locks is None or self._has_wal:
            return
        # SQLite must not wait under the connect lock: its blocker may need that lock to close.
        self.set_busy_timeout(0)
        try:
            for _ in _tries(timeout_ms):
                with _process.mutex, contextlib.suppress(apsw.BusyError):
                    self._open_wal(self._locks, enable=enable_wal)
                    return
            raise _busy()
        except OSError as error:
            raise apsw.CantOpenError(str(error)) from error
        finally:
            self.set_busy_timeout(timeout_ms)

    def _open_wal(self, locks: _ProcessLocks, *, enable: bool) -> None:
        path = self.filename
        # Only the first connection of this process needs the connect lock. Later ones find the WAL
        # open, and protected by the locks that the first has acquired below.
        if not locks.keepers and not _set_lock(locks.descriptor, fcntl.F_WRLCK, _CONNECT):
            raise _busy()
        try:
            locks.refuse_second_wal(path)
            if enable:
                self.execute("PRAGMA journal_mode = WAL").fetchall()
            self.pragma("user_version")  # the first read opens the WAL, and recovers it
            if self.pragma("journal_mode") != "wal":
                return
            self._has_wal = True
            self._files |= {name: file_id(name) for name in _wal_files(path)}
            if locks.descriptor is None:
                return
            # SQLite never locks the WAL itself, so each connection can have its own descriptor.
            self._wal_descriptor = _open_for_writing_if_allowed(f"{path}-wal")
            locks.keepers += 1
            if locks.keepers == 1:
                locks.acquire(path)
        finally:
            _set_lock(locks.descriptor, fcntl.F_UNLCK, _CONNECT)

    def descriptors(self) -> Descriptors | None:
        """Return the files, which stay open until ``close``; None = we keep no locks on them."""
        locks = self._locks
        if locks is None or locks.descriptor is None or self._wal_descriptor is None:
            return None
        return Descriptors(locks.descriptor, self._wal_descriptor, locks.index_descriptors[-1])

    def replaced_file(self) -> str | None:
        """Return the name of a file that is no longer the one that this connection has open.

        Don't call it for each commit: after a ``stat`` of the WAL, its next flush is slower.
        """
        for name, opened in self._files.items():
            if file_id(name) != opened:
                return name
        return None

    def take_write_lock(self, wait: Wait, begin: Callable[[], object] | None = None) -> None:
        """Keep Everbell's other writers out until ``release_write_lock``. Raises apsw.Error.

        ``begin`` takes SQLite's own lock without waiting. A waiting writer holds neither lock, so
        it blocks no other if it is suspended.
        """
        for tries in itertools.count():
            try:
                self._lock_wal(fcntl.LOCK_EX | fcntl.LOCK_NB)
                if begin is not None:
                    begin()
            except apsw.BusyError:
                self.release_write_lock()
                if not wait(tries):
                    raise
            else:
                return

    def release_write_lock(self) -> None:
        """Release the write lock, if this connection holds it."""
        self._lock_wal(fcntl.LOCK_UN)

    @contextlib.contextmanager
    def write_lock(self, wait: Wait) -> Iterator[None]:
        """Keep Everbell's other writers and checkpoints out of a block. Raises apsw.BusyError."""
        try:
            self.take_write_lock(wait)
            yield
        finally:
            self.release_write_lock()

    def _lock_wal(self, operation: int) -> None:
        if self._wal_descriptor is None:
            return
        try:
            fcntl.flock(self._wal_descriptor, operation)
        except BlockingIOError:
            raise _busy() from None
        except OSError:
            return  # unsupported

    def close(self, force: bool = False) -> None:
        """Close the connection. The last one of all processes merges and deletes the WAL."""
        with _process.mutex:
            locks = self._locks
            if locks is None:
                super().close(force)
                return
            if self._wal_descriptor is not None:
                locks.keepers -= 1
            self.detach()
            try:
                if not locks.keepers:
                    self._prepare_last_close(locks)
                super().close(force)
            finally:
                _set_lock(locks.descriptor, fcntl.F_UNLCK, _CONNECT)
                _process.remove(self, locks)

    def _prepare_last_close(self, locks: _ProcessLocks) -> None:
        tries = _tries(_CLOSE_WAIT_MS)
        if not any(_set_lock(locks.descriptor, fcntl.F_WRLCK, _CONNECT) for _ in tries):
            self.leave_wal_at_close()
        locks.release()

    def leave_wal_at_close(self) -> None:
        """Let ``close`` change no file, because another process is responsible for the WAL."""
        self.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)

    def detach(self) -> None:
        """Take no further part in this process's locks, and unlock none of them."""
        self._locks = None
        self._files = {}
        if self._wal_descriptor is not None:
            os.close(self._wal_descriptor)
            self._wal_descriptor = None

    def __del__(self) -> None:
        """Release the locks of a connection that was never closed."""
        if self._locks is not None:
            self.close(force=True)


class _Fork(threading.local):
    """What the hooks of one fork share. Each thread has its own."""

    def __init__(self) -> None:
        self.child: ChildKind = "other"
        self.held: list[threading.RLock] = []
        """The locks that the fork holds, or has tried to take."""


class _Process:
    """The connections of this process, and what happens to them at a fork.

    A child's SQLite believes that it has the parent's locks and WAL-index, even for a new
    connection, until all inherited ones are closed. Closing them is safe for the files between two
    transactions, if it makes no checkpoint. But it hangs if another thread of the parent held one
    of SQLite's global mutexes, so a child closes them as late as it can:

    child           | closes the inherited connections
    --------------- | ---
    program         | never, because it opens no database
    multiprocessing | when it first opens a database
    other           | at once, because a daemon closes all descriptors, and reuses their numbers

    A "program" is a child that calls ``exec`` at once, as with ``subprocess``. Before other forks,
    the parent pauses its connections by taking their ``in_use`` locks. In the child, those that
    were paused outside a transaction become ``_idle_inherited``, and the rest ``_inherited``.
    """

    def __init__(self) -> None:
        self.mutex = threading.RLock()
        self._connections: WeakKeyDictionary[Connection, FileId] = WeakKeyDictionary()
        self._locks: dict[FileId, _ProcessLocks] = {}
        self._fork = _Fork()
        self._inherited: dict[Connection, FileId] = {}
        """The parent's connections that can't be closed. Their databases are unusable here."""
        self._idle_inherited: dict[Connection, FileId] = {}
        """The parent's connections that are still to be closed."""
        self._witness: _Witness | None = None
        """Set while closing them is put off. It shows whether their descriptors are still valid."""

    def add(self, db: Connection, database: FileId) -> _ProcessLocks:
        """Count a new connection, and return the locks of its database."""
        if database in self._inherited.values():
            message = f"this process was forked, and can't close its parent's use of {db.filename}"
            raise StoreUnavailable(message, hint="start it again, or with the method `spawn`")
        locks = self._locks.setdefault(database, _ProcessLocks(database))
        locks.connections += 1
        self._connections[db] = database
        return locks

    def remove(self, db: Connection, locks: _ProcessLocks) -> None:
        """Forget a closed connection."""
        self._connections.pop(db, None)
        locks.connections -= 1
        if not locks.connections:
            self._locks.pop(locks.database).close()

    def before_fork(self) -> None:
        """Wait until no connection is in a transaction, and begin no new one."""
        self._fork.child = "program"  # if a signal ends this hook, the child touches nothing
        child = child_kind()
        if child == "program":
            return
        # Each lock is recorded first: a signal's exception can end this hook, but not the fork.
        self._fork.held.append(self.mutex)
        self.mutex.acquire()
        self._fork.child = child
        for db in list(self._connections):
            self._fork.held.append(db.in_use)
            db.in_use.acquire(timeout=_FORK_WAIT_S)

    def after_fork_in_parent(self) -> None:
        """Let the connections continue. It is safe to call twice."""
        held = self._fork.held
        while held:
            with contextlib.suppress(RuntimeError):  # the wait for it has failed
                held[-1].release()
            held.pop()

    def after_fork_in_child(self) -> None:
        """Close our own descriptors, whose locks would otherwise outlive a killed parent."""
        self.mutex = threading.RLock()
        connections = dict(self._connections)
        self._connections.clear()
        held = self._fork.held
        self._fork.held = []
        if self._fork.child == "program":  # its `exec` closes the descriptors
            self._inherited |= connections
            return
        for db, database in connections.items():
            db.detach()
            is_paused = db.in_use in held and db.in_use.acquire(blocking=False)
            if is_paused and not db.in_transaction:
                db.leave_wal_at_close()
                self._idle_inherited[db] = database
            else:
                self._inherited[db] = database
        for locks in self._locks.values():
            locks.close()
        self._locks.clear()
        if self._fork.child == "other":
            self.close_idle_inherited()
        elif self._idle_inherited and self._witness is None:
            self._witness = _Witness()

    def close_idle_inherited(self) -> None:
        """Close the parent's connections, unless their descriptors may now name other files."""
        if self._witness is not None and not self._witness.close_if_unchanged():
            self._inherited |= self._idle_inherited
            self._idle_inherited.clear()
        self._witness = None
        while self._idle_inherited:
            db, _ = self._idle_inherited.popitem()
            db.close(force=True)


class _Witness:
    """A descriptor that shows whether the process has closed all of its descriptors since."""

    def __init__(self) -> None:
        self._descriptor, other_end = os.pipe()
        os.close(other_end)
        self._status = os.fstat(self._descriptor)

    def close_if_unchanged(self) -> bool:
        """Close the descriptor if it still is the same pipe; return whether it was."""
        try:
            is_unchanged = os.path.samestat(os.fstat(self._descriptor), self._status)
        except OSError:
            return False
        if is_unchanged:
            os.close(self._descriptor)
        return is_unchanged


def _open_for_writing_if_allowed(path: str) -> int:
    """Open a file. Locks only need to read it, but ``reserve`` allocates space in it."""
    try:
        return os.open(path, os.O_RDWR)
    except PermissionError:
        return os.open(path, os.O_RDONLY)


def _wal_files(path: str) -> list[str]:
    return [f"{path}-wal", f"{path}-shm"]


def _wal_byte(path: str) -> int:
    """Return the byte that stands for the WAL and the WAL-index that now have their names."""
    # Not their device, whose number can differ between containers.
    inodes = [found and found.inode for found in map(file_id, _wal_files(path))]
    return _WAL_BYTES[zlib.crc32(str(inodes).encode()) % len(_WAL_BYTES)]


def _set_lock(descriptor: int | None, kind: int, span: range) -> bool:
    """Set or release an OFD lock; return False only if another holder prevents that."""
    if descriptor is None:
        return True
    try:
        fcntl.fcntl(descriptor, _F_OFD_SETLK, _request(kind, span))
    except OSError as error:
        return not isinstance(error, BlockingIOError)  # other errors mean that it is unsupported
    return True


def _first_locked_byte(descriptor: int | None, span: range) -> int | None:
    """Return where another holder's lock begins within a span; None = there is none."""
    if descriptor is None:
        return None
    try:
        reply = fcntl.fcntl(descriptor, _F_OFD_GETLK, _request(fcntl.F_WRLCK, span))
    except OSError:
        return None
    kind, _, start, _, _ = _FLOCK.unpack(reply)
    return start if kind != fcntl.F_UNLCK and start in span else None


def _request(kind: int, span: range) -> bytes:
    return _FLOCK.pack(kind, os.SEEK_SET, span.start, len(span), 0)


def _tries(timeout_ms: int) -> Iterator[None]:
    """Yield at once, and after each short pause until the timeout."""
    yield
    for _ in range(timeout_ms // _CONNECT_PAUSE_MS):
        apsw.sleep(_CONNECT_PAUSE_MS)
        yield


def _busy() -> apsw.BusyError:
    return apsw.BusyError("database is locked")


_process = _Process()
os.register_at_fork(
    before=_process.before_fork,
    after_in_parent=_process.after_fork_in_parent,
    after_in_child=_process.after_fork_in_child,
)
# A signal that arrives during the fork raises its exception in the first hook, so add a second.
os.register_at_fork(after_in_parent=_process.after_fork_in_parent)
