"""Runs the computations of requests in threads, so that they don't block the event loop.

Checking a thousand schedules takes seconds. In a thread, it delays the event loop by a millisecond
at most (``sys.setswitchinterval``).
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from functools import partial
from typing import Any, Protocol
from weakref import WeakValueDictionary

from everbell.core.batching.batches import Batches
from everbell.domain.budget import budget
from everbell.domain.errors import LimitError

MAX_CPU_S = 10.0
"""Limit for the CPU time of one request, in seconds."""

SLICE_S = 0.01
"""CPU time in seconds after which a computation lets another one continue."""

MAX_CALLERS = 32
"""Maximum callers whose computations take turns; further callers wait until one has finished."""


class Offload(Protocol):
    """Runs long computations that don't use the event loop."""

    async def run[**P, T](self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Return the result of ``work``. Raises LimitError if it takes too long."""
        ...


class InPlace:
    """Runs computations directly and without a limit, for the command line and for tests."""

    async def run[**P, T](self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Offload.run."""
        return work(*args, **kwargs)


class Together:
    """Runs the computations that a request's concurrent tasks start together in one turn.

    For a small computation, the change of threads costs more than the work.
    """

    def __init__(self, offload: Offload) -> None:
        self._batches = Batches[Callable[[], Any], Future[Any]](
            lambda works: offload.run(_outcomes, works)
        )

    async def run[**P, T](self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Offload.run."""
        outcome: Future[T] = await self._batches.ask(partial(work, *args, **kwargs))
        return outcome.result()


def _outcomes(works: list[Callable[[], Any]]) -> list[Future[Any]]:
    """Run computations, and return the result or the error of each."""
    outcomes = []
    for work in works:
        outcome = Future[Any]()
        try:
            outcome.set_result(work())
        except Exception as error:  # noqa: BLE001  (the task that asked for it raises it)
            outcome.set_exception(error)
        outcomes.append(outcome)
    return outcomes


class RequestThreads:
    """Threads for the computations of requests.

    Only one thread computes at a time: more would not be faster, and each would delay the event
    loop. Callers take turns, and a caller has one turn regardless of the number of its requests.
    ``cpu_s`` returns the CPU time of the current thread in seconds.
    """

    def __init__(self, cpu_s: Callable[[], float]) -> None:
        self._cpu_s = cpu_s
        self._pool = ThreadPoolExecutor(MAX_CALLERS, thread_name_prefix="everbell-request")
        self._callers: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._fair_lock = _FairLock()

    def request(self, caller: str) -> Offload:
        """Return an executor for the computations of one request."""
        lock = self._callers.get(caller)
        if lock is None:
            lock = asyncio.Lock()
            self._callers[caller] = lock
        return _Request(self._pool, self._fair_lock, lock, self._cpu_s)


class _FairLock:
    """A fair lock for threads: the one that has waited longest gets it."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._taken = False
        self._waiting: deque[threading.Event] = deque()

    def __enter__(self) -> None:
        with self._mutex:
            if not self._taken:
                self._taken = True
                return
            waiter = threading.Event()
            self._waiting.append(waiter)
        waiter.wait()

    def __exit__(self, *_: object) -> None:
        with self._mutex:
            if self._waiting:
                self._waiting.popleft().set()
            else:
                self._taken = False

    def pass_on(self) -> None:
        """Let other waiting threads continue first."""
        self.__exit__()
        self.__enter__()


class _Request:
    """The computations of one request, with a common time limit."""

    def __init__(
        self,
        pool: ThreadPoolExecutor,
        fair_lock: _FairLock,
        caller: asyncio.Lock,
        cpu_s: Callable[[], float],
    ) -> None:
        self._pool = pool
        self._fair_lock = fair_lock
        self._caller = caller
        self._cpu_s = cpu_s
        self._spent_s = 0.0
        self._step = ""

    async def run[**P, T](self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Offload.run."""
        loop = asyncio.get_running_loop()
        async with self._caller:
            # The context has the reader's time zone, in which a page words its messages.
            return await loop.run_in_executor(
                self._pool, copy_context().run, self._measured, partial(work, *args, **kwargs)
            )

    def _measured[T](self, work: Callable[[], T]) -> T:
        """Run ``work`` in this thread, and add its CPU time to that of the request.

        A thread can't be interrupted. Instead, long loops in the work call ``check_budget``, which
        ``budget`` connects to ``_check``.
        """
        with self._fair_lock, budget(self._check):
            # Backdate the start by the time that the request's earlier computations have used.
            self._begun_s = self._cpu_s() - self._spent_s
            self._slice_end_s = self._spent_s + SLICE_S
            try:
                return work()
            finally:
                self._spent_s = self._cpu_s() - self._begun_s

    def _check(self, step: str) -> None:
        """Stop the request if it has used up its time, or let another one continue.

        ``step`` says what the work is about to compute, for the error; "" = the same as before.
        """
        self._step = step or self._step
        spent_s = self._cpu_s() - self._begun_s
        if spent_s > MAX_CPU_S:
            at = f" at {self._step}" if self._step else ""
            raise LimitError(
                f"the request needs more than {MAX_CPU_S:g} s of CPU time and was stopped{at}",
                hint="send fewer jobs, a shorter time range, or schedules with fewer exclusions",
            )
        if spent_s > self._slice_end_s:
            self._fair_lock.pass_on()
            self._slice_end_s = spent_s + SLICE_S
