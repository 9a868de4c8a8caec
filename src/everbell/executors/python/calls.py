"""Calls a function in this process, on the event loop or in a thread, with a time limit."""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextvars import copy_context
from functools import partial
from types import CoroutineType
from typing import Any, Literal

from msgspec import Struct

from everbell.core.attempts.functions import Function, refuse_unstarted
from everbell.domain.run import Run
from everbell.executors.python.threads import Threads

WATCH_AFTER_S = 0.02
"""Shorter calls need no timer. A cancellation may be noticed this much later."""

StopReason = Literal["", "timed_out", "cancelled"]


class Ended(Struct, frozen=True):
    """The result or the error of a call; ``begun`` False = it never started."""

    result: Any = None
    error: BaseException | None = None
    begun: bool = True


class Call(Struct, frozen=True):
    """A function to call, and its time limits."""

    function: Function
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    cancel: asyncio.Event
    stop: list[str]
    """Receives the reason if the function should end, which it can see with ``stopping()``."""
    owns_run: Callable[[], bool]
    """Returns whether this node still owns the run. A call that had to wait starts only if so."""
    timeout_s: float
    grace_s: float
    run: Run


Result = tuple[StopReason, Ended | None]
"""Why the call was stopped, and how it ended; None = it still runs, and its result is ignored."""


class _Guard:
    """Stops a call when it times out or is cancelled: first ``interrupt``, then ``insist``."""

    __slots__ = ("_call", "_handles", "_insist", "_interrupt", "_is_over", "_watcher", "why")

    def __init__(
        self, call: Call, interrupt: Callable[[], object], insist: Callable[[], object]
    ) -> None:
        self.why: StopReason = ""
        self._call = call
        self._is_over = False
        self._interrupt = interrupt
        self._insist = insist
        self._watcher: asyncio.Task[Literal[True]] | None = None
        # Set up later, because a short call needs no task and no second timer.
        later_s = min(WATCH_AFTER_S, call.timeout_s)
        self._handles: list[asyncio.Handle] = [
            asyncio.get_running_loop().call_later(later_s, self._arm, later_s)
        ]

    def _arm(self, passed_s: float) -> None:
        loop = asyncio.get_running_loop()
        left_s = self._call.timeout_s - passed_s
        self._handles.append(loop.call_later(left_s, self._end, "timed_out"))
        self._watcher = loop.create_task(self._call.cancel.wait())
        self._watcher.add_done_callback(self._watched)

    def _watched(self, watcher: asyncio.Task[Literal[True]]) -> None:
        if not watcher.cancelled():
            self._end("cancelled")

    def _end(self, why: StopReason) -> None:
        if self.why or self._is_over:
            return
        self.why = why
        self._call.stop.append(why)
        self._interrupt()
        loop = asyncio.get_running_loop()
        self._handles.append(loop.call_later(self._call.grace_s, self._on_grace_over))

    def _on_grace_over(self) -> None:
        if not self._is_over:
            self._insist()
            loop = asyncio.get_running_loop()
            self._handles[-1] = loop.call_later(self._call.grace_s, self._on_grace_over)

    def close(self) -> None:
        """Cancel timers and tasks."""
        self._is_over = True
        for handle in self._handles:
            handle.cancel()
        if self._watcher is not None:
            self._watcher.cancel()


class _StartedCoroutine:
    """Awaits the rest of a coroutine whose first step has already run."""

    __slots__ = ("_coroutine", "_waits_for")

    def __init__(self, coroutine: CoroutineType[Any, Any, Any], waits_for: Any) -> None:
        self._coroutine = coroutine
        self._waits_for = waits_for

    def __await__(self) -> Generator[Any, Any, Any]:
        coroutine = self._coroutine
        waits_for = self._waits_for
        try:
            while True:
                try:
                    sent = yield waits_for
                except GeneratorExit:
                    coroutine.close()
                    raise
                except BaseException as error:  # noqa: BLE001  (passed on, not handled)
                    waits_for = coroutine.throw(error)
                else:
                    waits_for = coroutine.send(sent)
        except StopIteration as end:
            return end.value


async def on_loop(call: Call) -> Result:
    """Await an async function, and cancel it when it should end, repeatedly if necessary.

    It runs in the caller's task, which is fastest for a function that doesn't wait. A function that
    ignores its cancellation uses its worker until it returns.
    """
    task = asyncio.current_task()
    assert task is not None
    cancelling = task.cancelling()
    try:
        begun = call.function.call(*call.args, **call.kwargs)
        # Run the first step here. A function that ends without waiting then needs no guard.
        if isinstance(begun, CoroutineType):
            begun = _StartedCoroutine(begun, begun.send(None))
    except StopIteration as end:
        return "", Ended(end.value)
    except asyncio.CancelledError as error:
        if task.cancelling() > cancelling:
            raise  # the caller itself was cancelled
        return "", Ended(error=error)
    except BaseException as error:  # noqa: BLE001  (executor boundary)
        return "", Ended(error=error)
    return await _guarded(call, begun, task)


async def _guarded(call: Call, begun: Awaitable[Any], task: asyncio.Task[Any]) -> Result:
    """Wait for a started function, within its time limit."""
    # We stop the function by cancelling the task that it shares with our caller. Count our own
    # cancellations: if the task has more, someone else has cancelled it, and that must propagate.
    own_cancels = 0
    cancelling = task.cancelling()

    def interrupt() -> None:
        nonlocal own_cancels
        own_cancels += 1
        task.cancel()

    guard = _Guard(call, interrupt, interrupt)
    ended: Ended
    try:
        ended = Ended(await begun)
    except asyncio.CancelledError as error:
        if task.cancelling() > cancelling + own_cancels:
            raise  # the caller itself was cancelled
        ended = Ended(error=error)
    except GeneratorExit:
        raise  # the caller itself is being closed
    except BaseException as error:  # noqa: BLE001  (executor boundary)
        # SystemExit would stop the event loop, and with it the node.
        ended = Ended(error=error)
    finally:
        guard.close()
    for _ in range(own_cancels):
        task.uncancel()
    return guard.why, ended


async def in_thread(threads: Threads, call: Call) -> Result:
    """Call a function in a thread. Stop waiting if it doesn't end within the grace period."""
    context = copy_context()
    submitted = threads.submit(partial(context.run, inline, call), call.owns_run)

    def give_up() -> None:
        if not submitted.end.done():
            submitted.end.set_result(None)

    def interrupt() -> None:
        if submitted.drop():
            give_up()

    guard = _Guard(call, interrupt, give_up)
    try:
        await submitted.end
    except asyncio.CancelledError:
        call.stop.append("cancelled")
        raise
    finally:
        guard.close()
        if submitted.answer is None:
            threads.abandon(submitted, (call.run.key, call.run.attempt))
    if submitted.dropped:
        return guard.why, Ended(begun=False)
    return guard.why, submitted.answer


def inline(call: Call) -> Ended:
    """Call a function in this thread; return its result or error."""
    try:
        return Ended(refuse_unstarted(call.function.call(*call.args, **call.kwargs)))
    except BaseException as error:  # noqa: BLE001  (executor boundary)
        return Ended(error=error)
