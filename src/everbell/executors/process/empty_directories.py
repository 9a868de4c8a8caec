"""Working directories for jobs without a ``cwd``, and the hint for those that write there."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shutil
from collections.abc import AsyncIterator

from everbell.domain.attempts.closing_notes import FILES_NOTE
from everbell.domain.jobs.directory_errors import is_about_other_directory
from everbell.executors.process.environment import ProcessAction, new_directory
from everbell.ports.executor import OutputSink

HINT = FILES_NOTE.encode()
"""Says that the job's directory keeps no files, and to set ``--cwd`` or use full paths."""
SEARCHED = 4096
"""Bytes at the end of standard error that are searched for a refused write."""

# A line with "permission denied", except ssh's messages about a failed login.
_DENIED = re.compile(
    rb"^.*permission denied(?! \(publickey|, please).*$", re.IGNORECASE | re.MULTILINE
)
_FULL_PATH = re.compile(rb"[ '\"`\x98]/")
"""An absolute path after the name of the program; 0x98 ends a typographic quote."""

_Stamp = tuple[int, ...]


class _LastErrors:
    """Passes output on, and keeps the end of standard error."""

    def __init__(self, sink: OutputSink) -> None:
        self._sink = sink
        self._text = b""

    def write(self, stream: str, data: bytes) -> None:
        if stream == "err":
            self._text = (self._text + data[-SEARCHED:])[-SEARCHED:]
        self._sink.write(stream, data)

    def has_refused_write(self, action: ProcessAction, directory: str) -> bool:
        """Return whether the errors suggest that the job tried to write in its working directory.

        A line must name that directory, or have no absolute path, which suggests a relative one.
        After a `cd` or `tar -C`, a relative path is in another directory.
        """
        if b"denied" not in self._text.lower():
            return False
        lines = _DENIED.findall(self._text)
        if any(os.fsencode(directory) in line for line in lines):
            return True
        relative = b"\n".join(line for line in lines if not _FULL_PATH.search(line))
        return bool(relative) and not is_about_other_directory(action, os.fsdecode(relative))


class EmptyDirectories:
    """Lends each run an empty directory. One that is unchanged afterwards is used again.

    Only root can write there, so that a job that creates files fails at once: they would be deleted
    after the run.
    """

    def __init__(self) -> None:
        self._free: list[tuple[str, _Stamp]] = []

    @contextlib.asynccontextmanager
    async def use(
        self, action: ProcessAction, sink: OutputSink, *, is_reusable: bool
    ) -> AsyncIterator[tuple[str, OutputSink]]:
        """Yield the directory of a run, and the sink for its output. Raises OSError.

        ``is_reusable`` is False if the run may leave processes that still use the directory.
        """
        if action.cwd is not None:
            yield action.cwd, sink
            return
        path, stamp = self._take()
        errors = _LastErrors(sink)
        try:
            yield path, errors
        finally:
            has_files = False
            if is_reusable and _stamp(path) == stamp:
                self._free.append((path, stamp))
            else:
                has_files = not _remove_if_empty(path)
            if has_files or errors.has_refused_write(action, path):
                sink.write("err", HINT)
            if has_files:  # in a thread, because there may be many
                await asyncio.to_thread(shutil.rmtree, path, ignore_errors=True)

    def close(self) -> None:
        """Remove the directories that are not in use."""
        while self._free:
            path, _ = self._free.pop()
            _remove_if_empty(path)

    def _take(self) -> tuple[str, _Stamp]:
        while self._free:
            path, stamp = self._free.pop()
            if _stamp(path) == stamp:
                return path, stamp
        path = new_directory(0o555)
        # File times are coarse: without this, a write right now might not change the time.
        earlier_s = os.stat(path).st_mtime - 2  # noqa: PTH116
        os.utime(path, (earlier_s, earlier_s))
        return path, _stamp(path)


def _stamp(path: str) -> _Stamp:
    """Return values that change when a directory or its content does."""
    try:
        status = os.lstat(path)
    except OSError:
        return ()
    return status.st_ino, status.st_mode, status.st_uid, status.st_mtime_ns, status.st_ctime_ns


def _remove_if_empty(path: str) -> bool:
    """Return whether the directory is gone."""
    try:
        os.rmdir(path)  # noqa: PTH106
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return True
