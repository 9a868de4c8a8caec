"""Ends an attempt when it is cancelled or times out.

Arming a deadline creates a timer for the timeout, and a task that waits for the cancellation. That
is costly in a burst of short attempts, so ``SharedTimer`` arms only the deadlines of longer ones.
"""

import asyncio
from collections.abc import Awaitable

from everbell.domain.run import Outcome

NOT_STARTED = "cancelled before it was started"
NOT_SENT = "cancelled before it was sent"

ARM_DELAY_S = 0.2
"""The longest time that a deadline stays unarmed. Most callbacks end sooner, even in a burst."""


def interrupted(deadline: Deadline, destination: str, timeout_s: float) -> Outcome:
    """Return the outcome of a request to ``destination`` that was cancelled or timed out."""
    if not deadline.timed_out:
        return Outcome(state="cancelled", error="cancelled, connection closed")
    error = f"no complete response from {destination} within {timeout_s:g} s"
    return Outcome(state="timed_out", error=error)


class Deadline:
    """Ends an attempt when it is cancelled or times out. Each instance is used only once.

    With ``shared_timer``, an early cancellation may take effect up to ``ARM_DELAY_S`` late.
    """

    __slots__ = ("_cancel", "_cancel_waiter", "_expires_at_s", "_interrupted", "_shared_timer",
        "_task", "_timeout_s", "_timer", "timed_out")  # fmt: skip

    def __init__(
        self, cancel: asyncio.Event, timeout_s: float, shared_timer: SharedTimer | None = None
    ) -> None:
        self._cancel = cancel
        self._timeout_s = timeout_s
        # A short timeout could expire before the shared timer arms it.
        self._shared_timer = shared_timer if timeout_s > ARM_DELAY_S else None
        self._interrupted = False
        self._task: asyncio.Task[object] | None = None
        self._cancel_waiter: asyncio.Task[bool] | None = None
        self.timed_out = False

    async def run[T](self, work: Awaitable[T]) -> T | None:
        """Return the result of ``work``, or None if it was interrupted."""
        loop = asyncio.get_running_loop()
        task = asyncio.current_task(loop)
        self._task = task
        assert task is not None
        earlier_cancellations = task.cancelling()
        self._expires_at_s = loop.time() + self._timeout_s
        if self._shared_timer is None:
            self.arm(loop)
        else:
            self._shared_timer.add(self, loop)
        try:
            return await work
        except asyncio.CancelledError:
            # The caller may have cancelled the task too; that cancellation isn't suppressed.
            if self._interrupted and task.uncancel() <= earlier_cancellations:
                return None
            raise
        finally:
            self._task = None
            if self._cancel_waiter is not None:
                self._cancel_waiter.cancel()
                self._timer.cancel()
            elif self._shared_timer is not None:
                self._shared_timer.remove(self)

    def arm(self, loop: asyncio.AbstractEventLoop) -> None:
        """Start to wait for the cancellation and the timeout."""
        self._cancel_waiter = loop.create_task(self._cancel.wait())
        self._cancel_waiter.add_done_callback(self._on_cancel)
        self._timer = loop.call_at(self._expires_at_s, self._on_timeout)

    def _on_cancel(self, waiter: asyncio.Task[bool]) -> None:
        if not waiter.cancelled():
            self._interrupt()

    def _on_timeout(self) -> None:
        if not self._interrupted and self._task is not None:
            self.timed_out = not self._cancel.is_set()
            self._interrupt()

    def _interrupt(self) -> None:
        if self._task is not None and not self._interrupted:
            self._interrupted = True
            self._task.cancel()


class SharedTimer:
    """Arms deadlines after a short delay, with one timer for all of them.

    The timer ticks every half ``ARM_DELAY_S``. A deadline is armed at its second tick.
    """

    def __init__(self) -> None:
        # Each deadline, and whether its first tick has passed.
        self._unarmed: dict[Deadline, bool] = {}
        self._is_ticking = False

    def add(self, deadline: Deadline, loop: asyncio.AbstractEventLoop) -> None:
        """Arm a deadline within ``ARM_DELAY_S``, unless it is removed first."""
        self._unarmed[deadline] = False
        if not self._is_ticking:
            self._is_ticking = True
            loop.call_later(ARM_DELAY_S / 2, self._on_tick, loop)

    def remove(self, deadline: Deadline) -> None:
        """Forget a deadline whose work has ended."""
        del self._unarmed[deadline]

    def _on_tick(self, loop: asyncio.AbstractEventLoop) -> None:
        for deadline, has_waited in self._unarmed.items():
            if has_waited:
                deadline.arm(loop)
        self._unarmed = {
            deadline: True for deadline, has_waited in self._unarmed.items() if not has_waited
        }
        self._is_ticking = bool(self._unarmed)
        if self._is_ticking:
            loop.call_later(ARM_DELAY_S / 2, self._on_tick, loop)
