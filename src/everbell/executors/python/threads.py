"""Threads for synchronous functions. They start on demand, and don't delay the process's exit."""

import asyncio
import contextlib
import queue
import signal
import threading
from collections import deque
from collections.abc import Callable
from typing import Any

from everbell.core.process import OWNED
from everbell.domain.run import RunKey
from everbell.ports.executor import LEASE_RECHECK_S

IDLE_END = None
"""In the queue, this value stops one thread."""
FRESH_S = 0.05
"""If a call waits longer than this for a thread, it checks again whether it may start."""
JOB_THREAD_SIGNAL: int | None = getattr(signal, "SIGSTKFLT", None)
"""An unused signal that these threads block on Linux, as a label. Threads that a function starts
inherit the blocked signal, so ``given_up`` can recognize them when the process exits."""


class Call:
    """One call. When it ends, first ``answer`` and then ``end`` is set, on the event loop.

    Either a thread starts it or ``drop`` cancels it.
    """

    __slots__ = ("_open", "abandoned", "answer", "at", "dropped", "end", "owns_run", "work")

    def __init__(
        self, work: Callable[[], Any], owns_run: Callable[[], bool], loop: asyncio.AbstractEventLoop
    ) -> None:
        self.work = work
        self.owns_run = owns_run
        """Returns whether this node certainly still owns the run. Call it on the event loop."""
        self.at = loop.time()
        self.end: asyncio.Future[None] = loop.create_future()
        self.answer: Any = None
        self.abandoned = False
        """The caller has stopped waiting for it, although it may be running."""
        self.dropped = False
        """It was cancelled before it started, and never will start."""
        self._open = [True]  # a single token, which `take` removes

    def take(self) -> bool:
        """Return True for the first caller only: a thread, or ``drop``."""
        with contextlib.suppress(IndexError):  # pop is atomic
            return self._open.pop()
        return False

    def drop(self) -> bool:
        """Cancel the call before it starts; return False if it has started."""
        self.dropped = self.dropped or self.take()
        return self.dropped


class Threads:
    """At most ``limit`` threads for the calls of one event loop. ``Admission`` limits the calls.

    Python can't kill a thread. If a call is abandoned, its thread runs until the function returns,
    and a new thread replaces it, up to twice the limit in total. They are daemon threads, because
    the interpreter waits for all others when it exits.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        # gevent's monkey patching replaces SimpleQueue, so it works if our threads are greenlets.
        self._queue: queue.SimpleQueue[Call | None] = queue.SimpleQueue()
        self._done: deque[Call] = deque()
        self._collecting = False  # whether `_collect` is already scheduled on the event loop
        self._alive = 0
        self.stuck: dict[Call, tuple[RunKey, int]] = {}
        """The abandoned calls that haven't returned, each with its run and attempt."""
        self._busy = 0  # calls that are waiting or running, except abandoned ones
        self._loop: asyncio.AbstractEventLoop | None = None
        self.is_working: dict[threading.Thread, bool] = {}
        """For each thread, whether it is inside a call. Only that thread changes its entry."""

    @property
    def is_idle(self) -> bool:
        """Whether no call is running or waiting, not even an abandoned one."""
        return not (self._busy or self.stuck)

    def submit(self, work: Callable[[], Any], owns_run: Callable[[], bool]) -> Call:
        """Run ``work``, which must not raise, in a thread. Call this in the event loop's thread.

        While a call waits for a thread, another node may take its run over, and the function would
        run twice. So after a wait, the call is dropped unless ``owns_run`` confirms that the run is
        still ours.
        """
        loop = asyncio.get_running_loop()
        self._loop = loop
        call = Call(work, owns_run, loop)
        useful = self._alive - len(self.stuck)
        if useful < min(self._busy + 1, self._limit) and self._alive < 2 * self._limit:
            name = f"everbell-python-{self._alive + 1}"
            # Count only afterwards: the system may refuse another thread.
            loop_thread = (threading.get_native_id(),)
            threading.Thread(target=self._serve, args=loop_thread, name=name, daemon=True).start()
            self._alive += 1
        self._busy += 1
        self._queue.put(call)
        return call

    def abandon(self, call: Call, attempt: tuple[RunKey, int]) -> None:
        """Stop waiting for a call. If it has started, its thread is busy until it returns."""
        call.abandoned = True
        self._busy -= 1
        if not call.drop():
            self.stuck[call] = attempt

    def close(self) -> None:
        """Stop idle threads."""
        for _ in range(self._alive):
            self._queue.put(IDLE_END)
        self._alive = 0
        self.stuck.clear()

    def _serve(self, loop_thread_id: int) -> None:
        thread = threading.current_thread()
        self.is_working[thread] = False
        # Label this thread, but only in a process that is Everbell's own (OWNED). Under gevent, it
        # is a greenlet in the event loop's system thread, which must not get the label.
        is_greenlet = threading.get_native_id() == loop_thread_id
        if JOB_THREAD_SIGNAL is not None and OWNED.is_set() and not is_greenlet:
            signal.pthread_sigmask(signal.SIG_BLOCK, [JOB_THREAD_SIGNAL])

        while (call := self._queue.get()) is not IDLE_END:
            if self._begins(call):
                if not call.abandoned:
                    self.is_working[thread] = True
                    call.answer = call.work()
                    self.is_working[thread] = False
                self._done.append(call)
                self._wake_loop()
            del call  # an idle thread must not keep the arguments and the result in memory

    def _begins(self, call: Call) -> bool:
        """Wait until the call may start; return whether this thread should run it."""
        loop = self._loop
        if loop is None or loop.time() - call.at <= FRESH_S:
            return call.take()

        # The call has waited, so ask the event loop whether this node still owns the run.
        answer: queue.SimpleQueue[bool] = queue.SimpleQueue()
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(self._check_lease, call, answer)
            while not call.dropped:
                with contextlib.suppress(queue.Empty):
                    return answer.get(timeout=2 * LEASE_RECHECK_S)
        return False

    def _check_lease(self, call: Call, answer: queue.SimpleQueue[bool]) -> None:
        if not call.owns_run() and call.drop() and not call.end.done():
            call.end.set_result(None)
        answer.put(call.take())

    def _wake_loop(self) -> None:
        """Wake the event loop once for all calls that ended meanwhile."""
        if not self._collecting and self._loop is not None:
            self._collecting = True
            try:
                self._loop.call_soon_threadsafe(self._collect)
            except RuntimeError:
                self._collecting = False  # the loop is closed

    def _collect(self) -> None:
        self._collecting = False
        while self._done:
            call = self._done.popleft()
            if call.abandoned:
                self.stuck.pop(call, None)
                continue
            self._busy -= 1
            if not call.end.done():
                call.end.set_result(None)
