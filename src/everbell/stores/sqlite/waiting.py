"""Waits for other processes that write to the same file, and reports which process blocks it."""

import logging
import os
import threading
from pathlib import Path

from everbell.domain.errors import StoreUnavailable

log = logging.getLogger(__name__)

PAUSE_MAX_MS = 50
BLOCKED_MS = 500
"""The file counts as blocked after this time; ordinary writes take a few milliseconds."""
LOG_MS = 1000
"""When this is first logged; after that, each time the wait has doubled."""
_WRITING = ("120", "122")
"""Bytes of the shared memory file (``-shm``) that SQLite locks to write, and to recover."""


class BusyHandler:
    """The busy handler of a connection; each wait ends after ``timeout_ms``."""

    def __init__(self, path: str, timeout_ms: int) -> None:
        self._path = path
        self._timeout_ms = timeout_ms
        self._waited_ms = 0  # in the current wait
        self._blocked_ms = 0  # in all waits since the connection could last use the file
        self._log_at_ms = LOG_MS

    def __call__(self, tries: int) -> bool:
        """Wait for a moment; return whether SQLite should try again."""
        if not tries:
            self._waited_ms = 0
        pause_ms = min(1 << min(tries, 6), PAUSE_MAX_MS, self._timeout_ms - self._waited_ms)
        if pause_ms <= 0:
            return False
        threading.Event().wait(pause_ms / 1000)  # under gevent, other greenlets run meanwhile
        self._waited_ms += pause_ms
        self._blocked_ms += pause_ms
        if self._blocked_ms >= self._log_at_ms:
            self._log_at_ms *= 2
            log.warning("%s", self._problem())
        return True

    def end(self) -> None:
        """Note that this connection could use the file."""
        if self._blocked_ms:
            if self._log_at_ms > LOG_MS:
                log.warning("%s is no longer locked by another process", self._path)
            self._blocked_ms = 0
            self._log_at_ms = LOG_MS

    def check(self) -> None:
        """Raise StoreUnavailable if the file was blocked when this connection last tried to write.

        May be called from any thread, and doesn't access the file.
        """
        if self._blocked_ms >= BLOCKED_MS:
            hint = "resume or end that process: SQLite can't take the lock away from it"
            raise StoreUnavailable(self._problem(), hint=hint)

    def _problem(self) -> str:
        process = _writer(self._path) or "another process"
        return f"{self._path} has been locked for {self._blocked_ms / 1000:.1f} s by {process}"


def _writer(path: str) -> str:
    """Return the process that holds the write lock, as listed by Linux; "" if it isn't visible."""
    try:
        index_inode = Path(f"{path}-shm").stat().st_ino
        log_inode = Path(f"{path}-wal").stat().st_ino
        locks = Path("/proc/locks").read_text(encoding="ascii").splitlines()
    except OSError:
        return ""
    for line in locks:
        # 1: POSIX  ADVISORY  WRITE 4711 fd:00:131 120 120
        kind, pid, place, start = line.split()[-5:-1]
        is_of_sqlite = place.endswith(f":{index_inode}") and start in _WRITING
        is_ours = place.endswith(f":{log_inode}")  # Everbell's own write lock is on the log
        if kind == "WRITE" and (is_of_sqlite or is_ours) and (process := _described(int(pid))):
            return process
    return ""


def _described(pid: int) -> str:
    """Return id, name and state of a process; "" for this one, or one outside the container."""
    if pid in {os.getpid(), 0, -1}:
        return ""
    try:
        lines = Path(f"/proc/{pid}/status").read_text(encoding="utf-8").splitlines()
    except OSError, UnicodeDecodeError:
        return f"process {pid}"
    fields = dict(line.split(":\t", 1) for line in lines if ":\t" in line)
    # The state looks like "T (stopped)", so it supplies the closing bracket: "(python, stopped)".
    return f"process {pid} ({fields['Name']}, {fields['State'].partition('(')[2]}"
