"""Writes the log to a pipe, socket or terminal without depending on its reader.

A write blocks while the reader stalls, and would stop the node's event loop. So a thread writes.
The caller waits a moment for that thread, so that a crash loses no line while the reader keeps up.
"""

import contextlib
import logging
import os
import select
import threading
from collections import deque

LINE_WAIT_S = 0.05
EXIT_WAIT_S = 5.0
IDLE_S = 0.1
"""An idle writer ends, so that a supervisor has no thread when it forks a node."""
BACKLOG_BYTES = 4_000_000


class PipeLog(logging.Handler):
    """Keeps the newest lines while the reader stalls, and then reports how many it has dropped."""

    def __init__(self, descriptor: int, encoding: str) -> None:
        super().__init__()
        # Not `sys.stderr`: Python aborts its exit if a blocked thread has that stream's lock.
        self._descriptor = descriptor
        self._encoding = encoding
        self._reset()
        # A fork has no writer thread, and its parent writes the backlog.
        os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self._changed = threading.Condition()  # guards the other attributes
        self._backlog: deque[bytes] = deque()
        self._backlog_bytes = 0
        self._dropped = 0
        self._has_writer = False
        self._is_written = True  # all lines, including the one that the writer has taken

    def emit(self, record: logging.LogRecord) -> None:
        """Write a record, or add it to the backlog if the reader is behind."""
        try:
            line = self._line(record)
        except Exception:  # noqa: BLE001  (formatting calls the code of the record's arguments)
            self.handleError(record)
            return

        with self._changed:
            while self._backlog and self._backlog_bytes + len(line) > BACKLOG_BYTES:
                self._backlog_bytes -= len(self._backlog.popleft())
                self._dropped += 1
            self._backlog.append(line)
            self._backlog_bytes += len(line)
            was_written = self._is_written
            self._is_written = False
            self._wake_writer()
            if was_written:
                self._changed.wait_for(lambda: self._is_written, LINE_WAIT_S)

    def flush(self) -> None:
        """Give the reader some time for the backlog. ``logging`` calls this at exit."""
        with self._changed:
            self._changed.wait_for(lambda: self._is_written, EXIT_WAIT_S)

    def _wake_writer(self) -> None:
        if self._has_writer:
            self._changed.notify_all()
            return
        self._has_writer = True
        try:
            threading.Thread(target=self._write_backlog, name="everbell-log", daemon=True).start()
        except RuntimeError:  # Python is exiting, or the process has reached its limit of threads
            self._write_backlog(idle_s=0)

    def _line(self, record: logging.LogRecord) -> bytes:
        return f"{self.format(record)}\n".encode(self._encoding, "backslashreplace")

    def _write_backlog(self, idle_s: float = IDLE_S) -> None:
        while True:
            with self._changed:
                self._is_written = not self._backlog
                self._changed.notify_all()
                if not self._changed.wait_for(lambda: self._backlog, idle_s):
                    self._has_writer = False
                    return
                line = self._backlog.popleft()
                self._backlog_bytes -= len(line)
                dropped = self._dropped
                self._dropped = 0
            if dropped:
                text = "dropped %d of the log's lines, because the reader of stderr was too slow"
                notice = logging.LogRecord(__name__, logging.WARNING, "", 0, text, (dropped,), None)
                self._write(self._line(notice))
            self._write(line)

    def _write(self, data: bytes) -> None:
        with contextlib.suppress(OSError):  # the reader is gone, so there is nowhere to report it
            while data:
                try:
                    written = os.write(self._descriptor, data)
                except BlockingIOError:  # another process has made the shared pipe non-blocking
                    select.select([], [self._descriptor], [])
                else:
                    data = data[written:]
