"""The event loop of the test kit: virtual time, asyncio's own order, and no worker threads.

A node calls a job's synchronous function in a thread. Virtual time jumps ahead whenever the loop is
idle, so it wouldn't wait for that thread. This loop therefore pauses, calls the function itself,
and then continues. Suppose that a test advances the time, and a job's function starts another job:

    drive(advance the time)    runs the loop until the node wants a thread
      the job's function       is called while the loop is stopped; ``depth`` is 1
        drive(start a job)     runs the same loop again, until that coroutine has ended
      the function returns     its future gets the result, and the outer ``drive`` continues
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from everbell.testing.virtual import VirtualLoop

_Calls = deque[tuple[Callable[[], Any], asyncio.Future[Any]]]


class _KeepOrder:
    """Replaces the simulation's random order: callbacks run in the order of asyncio."""

    def shuffle(self, batch: list[Any]) -> None:
        """Leave the order alone."""


class KitLoop(VirtualLoop):
    """A virtual loop that stops to call the functions that were meant for a thread.

    As in a thread, such a function sees no running loop, and may call ``drive`` itself.
    """

    def __init__(self) -> None:
        super().__init__(0)
        self._random: Any = _KeepOrder()
        # The functions that wait to be called, each with the future for its result.
        self._calls: _Calls = deque()
        # The code under test may call `drive` from its own threads. Only one may run the loop.
        self._lock = threading.Lock()
        # The task that the current `drive` waits for.
        self._task: asyncio.Task[Any] | None = None
        # How many functions are running, one inside the other.
        self.depth = 0
        # How often `drive` has been called while a function was running.
        self.nested_calls = 0
        self._outside = asyncio.Event()

    async def outside_of_calls(self) -> None:
        """Wait until no function is running."""
        while self.depth:
            self._outside.clear()
            await self._outside.wait()

    def run_in_executor[T](  # type: ignore[override]
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Queue a function for ``drive`` to call, instead of passing it to a thread."""
        del executor
        future: asyncio.Future[T] = self.create_future()
        self._calls.append((partial(func, *args), future))
        return future

    def drive[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run the loop until a coroutine has ended, and return its result."""
        with self._lock:
            task = self.create_task(work)
            if self.depth:
                self.nested_calls += 1

        # The outermost call also works off the queued functions. A nested call returns to its
        # function as soon as its own task is done, and leaves them queued.
        while not task.done() or (self._calls and not self.depth):
            with self._lock:
                self._task = task
                self.run_forever()  # until `_run_once` stops it
                if task.done() and self.depth:
                    break
                calls = self._calls
                self._calls = deque()

            # Without the lock, because a function may call `drive` again.
            for function, future in calls:
                self._call(function, future)
        return task.result()

    def _call(self, function: Callable[[], Any], future: asyncio.Future[Any]) -> None:
        self.depth += 1
        try:
            resolve = partial(future.set_result, function())
        except Exception as error:  # noqa: BLE001  (raised where the future is awaited)
            resolve = partial(future.set_exception, error)
        finally:
            self.depth -= 1

        with self._lock:
            self._outside.set()
            if not future.done():
                resolve()

    def _run_once(self) -> None:
        # Stop the loop if `drive` has a function to call, or its task is done. Inside a function,
        # we only stop for another one when no callback is ready, that is, when the first one really
        # waits. Otherwise each function that calls `drive` would start the next, and thousands
        # could be nested.
        has_call = bool(self._calls) and not (self.depth and self._ready)
        if has_call or (self._task is not None and self._task.done()):
            self.stop()
        else:
            super()._run_once()
