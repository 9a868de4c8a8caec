"""The event loop of the test kit: virtual time, asyncio's own order, and no threads."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeVar

from everbell.testing.virtual import VirtualLoop

T = TypeVar("T")
_Calls = deque[tuple[Callable[[], Any], asyncio.Future[Any]]]


class _KeepOrder:
    """Replaces the simulation's random order: callbacks run in the order of asyncio."""

    def shuffle(self, batch: list[Any]) -> None:
        """Leave the order alone."""


class KitLoop(VirtualLoop):
    """Pauses to call the functions that are meant for a thread, which wouldn't follow its time.

    As in a thread, such a function sees no running loop, and may call ``drive`` itself. ``depth``
    is the number of those functions that are running, and ``nested_calls`` counts their calls.
    """

    def __init__(self) -> None:
        super().__init__(0)
        self._random: Any = _KeepOrder()
        self._calls: _Calls = deque()
        self._lock = threading.Lock()
        self._task: asyncio.Task[Any] | None = None
        self.depth = 0
        self.nested_calls = 0
        self._outside = asyncio.Event()

    async def outside_of_calls(self) -> None:
        """Wait until no function is running."""
        while self.depth:
            self._outside.clear()
            await self._outside.wait()

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Leave the call to ``drive``."""
        del executor
        future: asyncio.Future[T] = self.create_future()
        self._calls.append((partial(func, *args), future))
        return future

    def drive(self, work: Coroutine[Any, Any, T]) -> T:
        """Run the loop until a coroutine has ended, and return its result."""
        with self._lock:
            task = self.create_task(work)
            if self.depth:
                self.nested_calls += 1
        while not task.done() or (self._calls and not self.depth):
            with self._lock:
                self._task = task
                self.run_forever()
                if task.done() and self.depth:
                    break
                calls = self._calls
                self._calls = deque()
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
        # Inside a function, others start only if it waits. Otherwise thousands could be nested.
        has_call = bool(self._calls) and not (self.depth and self._ready)
        if has_call or (self._task is not None and self._task.done()):
            self.stop()
        else:
            super()._run_once()
