"""Redirects what a function prints and logs to the output of its run, from any thread."""

import asyncio
import contextlib
import copy
import logging
import os
import sys
import threading
import traceback
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from functools import partial
from typing import Any, TextIO

from everbell.core.attempts.functions import CAPTURES_LOGS
from everbell.core.libraries import loaded_module
from everbell.executors.output import BoundedSink
from everbell.ports.executor import OutputSink
from everbell.ports.observer import LOG_HIDES

CAPTURE: ContextVar[Capture | None] = ContextVar("everbell_capture", default=None)

WAITING_MAX = 64
"""Writes that may wait for the event loop, if none may be dropped."""
WAIT_S = 1.0
"""The longest wait of a further write: the event loop may need a lock that its thread holds."""

_UNWRITABLE = (OSError, ValueError)
"""The host's stream is closed, or can't encode a text. That must not fail a run that prints."""
_LINE = logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s")


class Capture:
    """Receives the output of one run from any thread. The sink is only used on the event loop.

    Other threads write to a limited buffer. If they write faster than the event loop can store, the
    middle of the output is dropped. Without a ``limit``, they wait instead, as for a full pipe.
    """

    __slots__ = (
        "_buffer",
        "_home",
        "_limit",
        "_lock",
        "_loop",
        "_scheduled",
        "_semaphore",
        "_sink",
        "_waiting",
        "is_over",
    )

    def __init__(
        self, sink: OutputSink, loop: asyncio.AbstractEventLoop, limit: int | None
    ) -> None:
        self._sink = sink
        self._loop = loop
        self._home = threading.get_ident()
        self._limit = limit
        self._lock: threading.Lock | None = None
        self._buffer: BoundedSink | None = None
        self._semaphore = threading.Semaphore(WAITING_MAX) if limit is None else None
        self._waiting: list[tuple[str, bytes]] = []
        self._scheduled = False
        self.is_over = False

    def share(self) -> None:
        """Set up the limited buffer. The executor calls this before a function goes to a thread.

        Without the buffer, other threads can still write, but nothing is dropped.
        """
        if self._limit is not None:
            self._lock = threading.Lock()
            self._buffer = BoundedSink(self._limit)

    def write(self, stream: str, text: str) -> None:
        """Store text. It is ignored after the run has ended."""
        if self.is_over:
            return
        data = text.encode("utf-8", "replace")
        if threading.get_ident() == self._home:
            self._sink.write(stream, data)
            return
        if self._lock is None or self._buffer is None:
            # A thread of an async function (asyncio.to_thread), or there is no limit.
            if self._semaphore is not None:
                self._semaphore.acquire(timeout=WAIT_S)
            self._waiting.append((stream, data))
            self._later(self._store_waiting)
            return
        with self._lock:
            self._buffer.write(stream, data)
            if self._scheduled:
                return
            self._scheduled = True
        self._later(self._drain)

    def close(self) -> None:
        """Store the rest of the buffer, and ignore later writes. Call it in the loop's thread."""
        # On newer Pythons, awaiting a thread that has already ended doesn't yield to the loop.
        # The scheduled `_store_waiting` may then not have run, and its output would be lost.
        if self._waiting:
            self._store_waiting()
        if self._lock is not None and self._buffer is not None:
            with self._lock:
                pieces = self._buffer.finish()
            self._pass_on(pieces)
        self.is_over = True

    def _later(self, call: Callable[[], None]) -> None:
        try:
            self._loop.call_soon_threadsafe(call)
        except RuntimeError:
            self.is_over = True  # the loop is closed

    def _store_waiting(self) -> None:
        pieces = self._waiting.copy()
        del self._waiting[: len(pieces)]  # a thread may have added more meanwhile
        if pieces and self._semaphore is not None:
            self._semaphore.release(len(pieces))
        self._pass_on(pieces)

    def _drain(self) -> None:
        assert self._lock is not None
        assert self._buffer is not None
        with self._lock:
            self._scheduled = False
            pieces = self._buffer.drain()
        self._pass_on(pieces)

    def _pass_on(self, pieces: list[tuple[str, bytes]]) -> None:
        if not self.is_over:
            for stream, data in pieces:
                self._sink.write(stream, data)


class _Tee:
    """Replaces ``sys.stdout`` or ``sys.stderr``: inside a run, text goes to the run's output."""

    def __init__(self, stream: str, real: TextIO) -> None:
        self._stream = stream
        self.real = real

    def write(self, text: str, /) -> int:
        """Write to the run's output, or to the original stream outside of runs."""
        capture = CAPTURE.get()
        if capture is None:
            return self.real.write(text)
        caller = sys._getframe(1)  # noqa: SLF001  (the only fast way to find the caller)
        writer = str(caller.f_globals.get("__name__")).partition(".")[0]
        if writer == "logging" or (writer == "loguru" and HOOKS.loguru.is_attached):
            return self.real.write(text)  # the record has been captured already
        # These libraries write the program's log straight to the stream, so it must stay there too.
        is_log = writer in {"structlog", "loguru"}
        # A pool or a task that a run has started can outlast it, and then works for the host.
        if is_log or capture.is_over:
            hide = LOG_HIDES.get()
            with contextlib.suppress(*_UNWRITABLE):
                self.real.write(text if hide is None else hide(text))
        capture.write(self._stream, text)
        return len(text)

    def flush(self) -> None:
        """Flush the original stream. Its errors fail no run."""
        ignored = () if CAPTURE.get() is None else _UNWRITABLE
        with contextlib.suppress(*ignored):
            self.real.flush()

    def writelines(self, lines: Iterable[str], /) -> None:
        """Write each of the texts."""
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        """Return all other attributes of the original stream."""
        return getattr(self.real, name)


class _LoguruSink:
    """Copies loguru's lines to the output of their run, while it is attached to the logger."""

    def __init__(self) -> None:
        self._remove: Callable[[], None] | None = None

    @property
    def is_attached(self) -> bool:
        """Whether loguru writes to it."""
        return self._remove is not None

    def attach(self, logger: Any) -> None:
        """Become a handler of loguru's logger."""
        handler = logger.add(
            self,
            level="INFO",
            format="{time:YYYY-MM-DD HH:mm:ss,SSS} {level} {name}: {message}",
            filter=lambda _: CAPTURE.get() is not None,
            colorize=False,
            backtrace=False,
            diagnose=False,
        )
        self._remove = partial(logger.remove, handler)

    def detach(self) -> None:
        """Remove the handler, if the logger still has it."""
        if (remove := self._remove) is not None:
            with contextlib.suppress(ValueError):  # another thread has just removed it
                remove()

    def write(self, line: str) -> None:
        """Store a line. Called by loguru."""
        # Many programs pass the records of `logging` to loguru. Those have been captured already.
        files = (frame.f_code.co_filename for frame, _ in traceback.walk_stack(None))
        capture = CAPTURE.get()
        if capture is not None and logging.__file__ not in files:
            capture.write("err", line)

    def stop(self) -> None:
        """Note that the handler is gone. Called by loguru, also for ``logger.remove()``."""
        self._remove = None


class Hooks:
    """Replaces the standard streams and the log record factory of this process, and restores them.

    Records are captured when they are created, whatever logging configuration the program has.
    """

    def __init__(self) -> None:
        self._users = 0
        self.loguru = _LoguruSink()
        self._undo: list[Callable[[], None]] = []
        # Never freed: a thread inside print() has no reference to its stream (CPython issue
        # 130163), and may still use it after it was replaced.
        self._kept: list[_Tee] = []

    def install(self) -> None:
        """Start capturing. Calls can be nested."""
        self._users += 1
        if self._users > 1:
            return
        for name, stream in (("stdout", "out"), ("stderr", "err")):
            real = getattr(sys, name)
            if real is not None:
                tee = _Tee(stream, real)
                self._kept.append(tee)
                setattr(sys, name, tee)
                self._undo.append(partial(_restore, name, tee))
        previous_factory = logging.getLogRecordFactory()

        def factory(*args: Any, **kwargs: Any) -> logging.LogRecord:
            record = previous_factory(*args, **kwargs)
            capture = CAPTURE.get()
            # Formatters call logging.makeLogRecord, which first creates an empty record.
            if capture is not None and args[:1] != (None,) and CAPTURES_LOGS.get():
                capture.write("err", _line(record))
            return record

        logging.setLogRecordFactory(factory)

        def undo() -> None:
            if logging.getLogRecordFactory() is factory:
                logging.setLogRecordFactory(previous_factory)

        self._undo.append(undo)

    def include_loguru(self) -> None:
        """Capture loguru's records, once the program has imported it.

        Call it before each run, because the program may have removed all of loguru's handlers.
        """
        if self.loguru.is_attached:
            return
        loguru = loaded_module("loguru")
        if loguru is not None:
            self.loguru.attach(loguru.logger)

    def remove(self) -> None:
        """Stop capturing when the last user has called this."""
        self._users -= 1
        if self._users == 0:
            for undo in self._undo:
                undo()
            self._undo.clear()
            self.loguru.detach()


HOOKS = Hooks()
"""The only instance, because a process has one set of streams."""


def _end_capture_in_child() -> None:
    """Let a process that a run has forked print to the real streams: it can't store output."""
    capture = CAPTURE.get()
    if capture is not None:
        capture.is_over = True


os.register_at_fork(after_in_child=_end_capture_in_child)


def _restore(name: str, tee: _Tee) -> None:
    # Another program, such as a test runner, may have replaced the stream meanwhile.
    if getattr(sys, name) is tee:
        setattr(sys, name, tee.real)


def _line(record: logging.LogRecord) -> str:
    try:
        # Format a copy: a formatter caches its text of the traceback in the record, and the
        # application's own formatter would then print ours.
        return _LINE.format(copy.copy(record)) + "\n"
    except Exception as error:  # noqa: BLE001  (formatting runs the program's code)
        return f"{record.levelname} {record.name}: {record.msg!r} (bad arguments: {error})\n"
