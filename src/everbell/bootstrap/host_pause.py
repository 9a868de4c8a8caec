"""Keeps jobs from running while the application around a node starts or shuts down.

An ASGI application, such as one of FastAPI, has startup and shutdown *handlers*. They open and
close things that its jobs may need, such as a connection pool. So the node starts no jobs while
they run.

But a handler may also wait for a job, which would be a deadlock. So the pause has a time limit,
after which jobs run even though the handlers haven't finished. The pause also ends early if a
handler requests a run or waits for one. But a job that is still running during a shutdown doesn't
end it like that: the run that it requests would start after the pool has been closed, and fail.
"""

import asyncio
from contextvars import ContextVar

from everbell.engine.node import NodeEngine

LONGEST_S = 60.0
"""The limit of a pause. A handler that takes longer may be waiting for something a job does."""
AFTER_REQUEST_S = 5.0
"""The limit once a handler may well be waiting for a run: at a startup, it has requested one, or at
a shutdown, a job waits for one."""
BEFORE_HANDLERS_S = 5.0
"""How long shutdown handlers wait for runs. By default, Docker kills the process after ten seconds,
and the handlers must have run by then."""
LAST_GRACE_S = 1.0
"""The least time that runs get after the shutdown handlers, even if ``shutdown_grace`` is used up.
A handler may just have told a job to end, and the job needs a moment to do so."""
_IS_SHUTDOWN_HANDLER: ContextVar[bool] = ContextVar("everbell_shutdown_handler", default=False)


class HostPause:
    """The pause of one node. Call its methods on the node's event loop."""

    def __init__(self, engine: NodeEngine) -> None:
        self._engine = engine
        self._timer: asyncio.TimerHandle | None = None
        """Ends the pause at the loop's time ``_ends_s``; None = there is no pause to end."""
        self._ends_s = 0.0
        self.grace_left_s: float | None = None
        """How much of ``shutdown_grace`` is left for runs after the shutdown handlers. It is set by
        the pause of a shutdown. None = no such pause is in effect, so runs get the whole grace."""

    def begin(self) -> None:
        """Pause for the handlers of the application."""
        self._engine.pause()
        self._end_after(LONGEST_S)

    async def begin_after_runs(self) -> None:
        """Give the runs the first part of their grace, and then pause for the shutdown handlers.

        Await this in the task that then calls those handlers, so that we can recognize their calls.
        """
        _IS_SHUTDOWN_HANDLER.set(True)
        loop = asyncio.get_running_loop()
        grace_s = self._engine.settings.execution.shutdown_grace
        grace_ends_s = loop.time() + grace_s
        await self._engine.wind_down(min(grace_s, BEFORE_HANDLERS_S))
        self.grace_left_s = max(grace_ends_s - loop.time(), min(LAST_GRACE_S, grace_s))
        self.begin()

    def on_run_requested(self) -> None:
        """Shorten the pause of a startup. A shutdown handler ends it, or its run wouldn't start."""
        if not self._is_shutdown:
            self._shorten()
        elif _IS_SHUTDOWN_HANDLER.get():
            self.end()

    def on_run_awaited(self) -> None:
        """End the pause if a handler waits. If a job does, a handler may be waiting for the job."""
        if not self._is_shutdown or _IS_SHUTDOWN_HANDLER.get():
            self.end()
        else:
            self._shorten()

    def end(self) -> None:
        """Let jobs run, if the handlers have paused them."""
        if self._timer is not None:
            self.close()
            self.grace_left_s = None
            self._engine.resume()

    def close(self) -> None:
        """Cancel the timer without resuming the node, as is needed before the node stops."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    @property
    def _is_shutdown(self) -> bool:
        return self.grace_left_s is not None

    def _shorten(self) -> None:
        now_s = asyncio.get_running_loop().time()
        if self._timer is not None and self._ends_s > now_s + AFTER_REQUEST_S:
            self._end_after(AFTER_REQUEST_S)

    def _end_after(self, seconds: float) -> None:
        self.close()
        loop = asyncio.get_running_loop()
        self._ends_s = loop.time() + seconds
        self._timer = loop.call_later(seconds, self.end)
