"""Waits until a process writes to the database file. Linux reports each write to its log."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Hashable
from pathlib import Path

from inotify_simple import INotify, flags

UNREPORTED_S = 5.0
"""How often to check for a write anyway, in case the file system reports nothing."""


class WriteWatch:
    """Implements ``everbell.ports.wakeups.Writes``. Raises OSError without inotify.

    The function ``version`` returns a value that changes with each write that matters. A report
    from Linux only says when to call it again. That function must take the write lock, because a
    write is reported before its commit is visible.
    """

    def __init__(self, database: str, version: Callable[[], Awaitable[Hashable]]) -> None:
        self.version = version
        self._log = f"{Path(database).resolve()}-wal"
        self._reports = INotify(nonblocking=True)

    async def wait(self, version: Hashable) -> None:
        """Return when ``self.version()`` differs from this value, or if watching is impossible."""
        loop = asyncio.get_running_loop()
        reported = asyncio.Event()

        def on_report() -> None:
            self._reports.read(timeout=0)
            reported.set()

        with contextlib.ExitStack() as watching:
            try:
                watch = self._reports.add_watch(self._log, flags.MODIFY)
            except OSError:
                return  # the log is gone, or the user has too many watches
            watching.push(contextlib.suppress(OSError))  # the watch ends with a deleted log
            watching.callback(self._reports.rm_watch, watch)
            loop.add_reader(self._reports.fileno(), on_report)
            watching.callback(loop.remove_reader, self._reports.fileno())
            while await self.version() == version:
                timer = loop.call_later(UNREPORTED_S, reported.set)
                try:
                    await reported.wait()
                finally:
                    timer.cancel()
                reported.clear()

    def close(self) -> None:
        """Stop receiving reports."""
        self._reports.close()
