"""Notices when functions in threads leave the process changed for all later jobs.

A function may change the process while it runs, so the state is only compared when none does.
That includes async functions: their temporary change must not be taken for the original state.
"""

import contextlib
import logging
import os
import sys
from typing import Any

from msgspec import Struct

from everbell.core.process import OWNED
from everbell.executors.python.advice import REMEDY

log = logging.getLogger(__name__)

NAMED_JOBS = 5
"""How many of the jobs that ran together a warning names."""
_STREAMS = ("stdin", "stdout", "stderr")
_LAST_STANDARD_DESCRIPTOR = 2


class _State(Struct, frozen=True):
    directory: str
    umask: int
    streams: tuple[Any, ...]


class SharedState:
    """The directory, umask and standard streams that the functions of one event loop share."""

    def __init__(self) -> None:
        self.jobs: set[str] = set()
        """The jobs that have run since ``record``. The executor adds them."""
        self.async_calls = 0
        """How many async functions are running. The executor counts them."""
        self._before: _State | None = None
        # The last known umask. `_read` sets it for an instant, so the first guess is a strict one.
        self._umask = 0o077
        self._reported: set[tuple[str, str]] = set()
        self._kept_streams: list[Any] = []

    def record(self) -> None:
        """Note the state before the first of several functions starts."""
        # A function that outlasted its run may have ended since, without a comparison.
        self.compare()
        self._before = None if self.async_calls else self._read()

    def compare(self) -> None:
        """Report what has changed since ``record``; restore it if Everbell owns the process."""
        before = self._before
        self._before = None
        if before is not None and not self.async_calls:
            after = self._read()
            if after != before:
                self._report(before, after)
                if OWNED.is_set():
                    self._restore(before, after)
        self.jobs.clear()

    def _read(self) -> _State:
        try:
            directory = os.getcwd()  # noqa: PTH109 - a Path would cost more than all the rest
        except OSError:  # it was deleted
            directory = ""
        # Only setting a umask reveals it. Setting the known one changes nothing for other threads.
        umask = os.umask(self._umask)
        if umask != self._umask:
            os.umask(umask)
            self._umask = umask
        return _State(directory, umask, (sys.stdin, sys.stdout, sys.stderr))

    def _report(self, before: _State, after: _State) -> None:
        is_changed = {
            "the working directory": after.directory != before.directory,
            "the umask": after.umask != before.umask,
            "the standard streams": after.streams != before.streams,
        }
        effect = "it is restored now" if OWNED.is_set() else "it stays so"
        for part in filter(is_changed.get, is_changed):
            suspects = {(job, part) for job in self.jobs}
            if suspects <= self._reported:
                continue
            self._reported |= suspects
            names = " or ".join(sorted(self.jobs)[:NAMED_JOBS])
            if len(self.jobs) > NAMED_JOBS:
                names += " or another"
            text = "job %s has changed %s, which all jobs in this process share, and %s; %s"
            log.warning(text, names, part, effect, REMEDY)

    def _restore(self, before: _State, after: _State) -> None:
        with contextlib.suppress(OSError):  # it was deleted or renamed
            os.chdir(before.directory)
        os.umask(before.umask)
        self._umask = before.umask
        for name, original, left in zip(_STREAMS, before.streams, after.streams, strict=True):
            if left is not original:
                self._put_aside(left)
                setattr(sys, name, original)

    def _put_aside(self, stream: Any) -> None:
        """Flush a stream that a function has installed, and keep it if it wraps a standard one.

        ``io.TextIOWrapper(sys.stdout.buffer)`` closes that buffer when it is garbage collected,
        which would close the node's own output.
        """
        with contextlib.suppress(AttributeError, OSError, ValueError):
            if stream.fileno() <= _LAST_STANDARD_DESCRIPTOR:
                self._kept_streams.append(stream)
            stream.flush()
