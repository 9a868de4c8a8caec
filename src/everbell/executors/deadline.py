"""Ends an attempt when it is cancelled or times out."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from everbell.domain.run import Outcome

T = TypeVar("T")

NOT_STARTED = "cancelled before it was started"
NOT_SENT = "cancelled before it was sent"
NO_LEASE = "the node could not renew its lease"

WATCH_AFTER_S = 0.2
"""Most callbacks end sooner, even in a burst. The others get a task that notices cancellation."""


class LeaseCheck:
    """Checks whether the node still has the run; ``held`` is the last result."""

    __slots__ = ("_holds", "held")

    def __init__(self, holds: Callable[[], bool]) -> None:
        self._holds = holds
        self.held = True

    def holds(self) -> bool:
        """Return whether the run certainly still belongs to this node."""
        self.held = self._holds()
        return self.held


def interrupted(deadline: Deadline, place: str, timeout_s: float, *, held: bool) -> Outcome:
    """Return the outcome of an interrupted request; ``held`` False = it was never sent."""
    if not deadline.timed_out:
        return Outcome(
            state="cancelled", error="cancelled, connection closed" if held else NOT_SENT
        )
    error = f"no complete response from {place} within {timeout_s:g} s"
    if not held:
        error = f"not sent within {timeout_s:g} s: {NO_LEASE}"
    return Outcome(state="timed_out", error=error)


class Deadline:
    """Ends an attempt when it is cancelled or times out. Used once.

    A cancellation in the first ``WATCH_AFTER_S`` seconds is noticed after these.
    """

    __slots__ = ("_cancel", "_interrupted", "_stop", "_task", "_timeout_s", "_timer", "timed_out")

    def __init__(self, cancel: asyncio.Event, timeout_s: float) -> None:
        self._cancel = cancel
        self._timeout_s = timeout_s
        self._interrupted = False
        self._task: asyncio.Task[object] | None = None
        self._stop: asyncio.Task[bool] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.timed_out = False

    async def run(self, work: Awaitable[T]) -> T | None:
        """Return the result of ``work``, or None if it was interrupted."""
        self._task = task = asyncio.current_task()
        assert task is not None
        cancelling = task.cancelling()
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(min(WATCH_AFTER_S, self._timeout_s), self._watch, loop)
        try:
            return await work
        except asyncio.CancelledError:
            # The caller may have cancelled the task too; that cancellation isn't suppressed.
            if self._interrupted and task.uncancel() <= cancelling:
                return None
            raise
        finally:
            self._task = None
            self._timer.cancel()
            if self._stop is not None:
                self._stop.cancel()

    def _watch(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._task is None:
            return
        self._stop = loop.create_task(self._cancel.wait())
        self._stop.add_done_callback(self._on_cancel)
        self._timer = loop.call_later(max(self._timeout_s - WATCH_AFTER_S, 0.0), self._on_timeout)

    def _on_cancel(self, stop: asyncio.Task[bool]) -> None:
        if not stop.cancelled():
            self._interrupt()

    def _on_timeout(self) -> None:
        if not self._interrupted and self._task is not None:
            self.timed_out = not self._cancel.is_set()
            self._interrupt()

    def _interrupt(self) -> None:
        if self._task is not None and not self._interrupted:
            self._interrupted = True
            self._task.cancel()
