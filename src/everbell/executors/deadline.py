"""Ends an attempt when it is cancelled or times out."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

from everbell.domain.run import Outcome

T = TypeVar("T")

NOT_STARTED = "cancelled before it was started"
NOT_SENT = "cancelled before it was sent"

WATCH_AFTER_S = 0.2
"""Most callbacks end sooner, even in a burst. Each of the others gets a timer and a task."""


def interrupted(deadline: Deadline, place: str, timeout_s: float) -> Outcome:
    """Return the outcome of an interrupted request."""
    if not deadline.timed_out:
        return Outcome(state="cancelled", error="cancelled, connection closed")
    error = f"no complete response from {place} within {timeout_s:g} s"
    return Outcome(state="timed_out", error=error)


class Deadline:
    """Ends an attempt when it is cancelled or times out. Used once.

    With ``later``, a cancellation may be noticed up to ``WATCH_AFTER_S`` seconds after the start.
    """

    __slots__ = ("_cancel", "_end_s", "_interrupted", "_later", "_stop", "_task", "_timeout_s",
        "_timer", "timed_out")  # fmt: skip

    def __init__(
        self, cancel: asyncio.Event, timeout_s: float, later: WatchLater | None = None
    ) -> None:
        self._cancel = cancel
        self._timeout_s = timeout_s
        self._later = later if timeout_s > WATCH_AFTER_S else None
        self._interrupted = False
        self._task: asyncio.Task[object] | None = None
        self._stop: asyncio.Task[bool] | None = None
        self.timed_out = False

    async def run(self, work: Awaitable[T]) -> T | None:
        """Return the result of ``work``, or None if it was interrupted."""
        loop = asyncio.get_running_loop()
        task = asyncio.current_task(loop)
        self._task = task
        assert task is not None
        cancelling = task.cancelling()
        self._end_s = loop.time() + self._timeout_s
        if self._later is None:
            self.watch(loop)
        else:
            self._later.add(self, loop)
        try:
            return await work
        except asyncio.CancelledError:
            # The caller may have cancelled the task too; that cancellation isn't suppressed.
            if self._interrupted and task.uncancel() <= cancelling:
                return None
            raise
        finally:
            self._task = None
            if self._stop is not None:
                self._stop.cancel()
                self._timer.cancel()
            elif self._later is not None:
                self._later.remove(self)

    def watch(self, loop: asyncio.AbstractEventLoop) -> None:
        """Start to wait for the cancellation and the timeout."""
        self._stop = loop.create_task(self._cancel.wait())
        self._stop.add_done_callback(self._on_cancel)
        self._timer = loop.call_at(self._end_s, self._on_timeout)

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


class WatchLater:
    """Deadlines that aren't watched yet. They share one timer, which makes bursts faster."""

    def __init__(self) -> None:
        # Each deadline, and whether the timer has seen it before.
        self._waiting: dict[Deadline, bool] = {}
        self._has_timer = False

    def add(self, deadline: Deadline, loop: asyncio.AbstractEventLoop) -> None:
        """Watch a deadline within ``WATCH_AFTER_S``, unless it is removed before."""
        self._waiting[deadline] = False
        if not self._has_timer:
            self._has_timer = True
            loop.call_later(WATCH_AFTER_S / 2, self._watch_older, loop)

    def remove(self, deadline: Deadline) -> None:
        """Forget a deadline whose work has ended."""
        del self._waiting[deadline]

    def _watch_older(self, loop: asyncio.AbstractEventLoop) -> None:
        for deadline, is_older in self._waiting.items():
            if is_older:
                deadline.watch(loop)
        self._waiting = {
            deadline: True for deadline, is_older in self._waiting.items() if not is_older
        }
        self._has_timer = bool(self._waiting)
        if self._has_timer:
            loop.call_later(WATCH_AFTER_S / 2, self._watch_older, loop)
