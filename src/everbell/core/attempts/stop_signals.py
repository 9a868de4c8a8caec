"""Decides whether the SIGTERM that ended a job's process was part of a shutdown.

Some hosting platforms signal every process of a container, so a job dies before its node or agent
can stop it. Only the time distinguishes that from a kill of the job alone.

Likewise, if a node is embedded in an application, a function may fail because the application's
shutdown handlers have closed what it uses. In both cases, the attempt counts as *interrupted*
instead of failed, and the run is repeated if its job allows that.
"""

import asyncio

from everbell.ports.clock import Clock

BEFORE_S = 2.0
"""How long before the stop signal a process may end: it may have been signalled first. The result
of a job that was killed alone is delayed by this much."""
AFTER_S = 5.0
"""How long after the stop signal a process may end: it may clean up first."""
HANDLERS_S = 3.0
"""How long after the start of shutdown handlers a failure may wait for their end. They start up to
five seconds after the signal, and Docker kills the process after ten."""
POLL_S = 0.05
"""Pause between checks for a stop signal."""


class StopSignals:
    """The times at which a node or an agent was asked to shut down."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._times_s: list[float] = []
        self.starts_nothing = asyncio.Event()
        """The node or agent sets this when its shutdown lets no more attempts start."""
        self._handlers_began_s: float | None = None

    def on_host_shutdown(self) -> None:
        """Record that the application around the node now runs its shutdown handlers."""
        self._handlers_began_s = self._clock.monotonic()

    @property
    def have_handlers_begun(self) -> bool:
        """Whether the application around the node has begun its shutdown handlers."""
        return self._handlers_began_s is not None

    async def has_host_interrupted(self, *, predates_handlers: bool) -> bool:
        """Return whether a function may have failed only on what a shutdown handler has closed."""
        if self._handlers_began_s is None:
            return False
        # A handler that requests a run lets attempts start again. While they can, a failure must
        # count, or this node would repeat the run forever while the handler waits for it. So an
        # attempt that was already running waits until the handlers have ended. That wait is short,
        # because a handler may be waiting for this very run.
        if predates_handlers:
            deadline_s = self._handlers_began_s + HANDLERS_S
            while not self.starts_nothing.is_set() and self._clock.monotonic() < deadline_s:
                await self._clock.sleep(POLL_S)
        return self.starts_nothing.is_set()

    def on_signal(self) -> None:
        """Record a stop signal. A shutdown must follow."""
        self._times_s.append(self._clock.monotonic())

    async def have_interrupted(self, ended_ago_s: float) -> bool:
        """Return whether a process ended around a stop signal; wait if one may still arrive."""
        ended_s = self._clock.monotonic() - ended_ago_s
        while not any(-BEFORE_S <= ended_s - at_s <= AFTER_S for at_s in self._times_s):
            if self._clock.monotonic() >= ended_s + BEFORE_S:
                return False
            await self._clock.sleep(POLL_S)
        # After the signal, a node first answers its open requests, and still starts runs. Wait
        # until it no longer does, or it would repeat the interrupted run itself.
        await self.starts_nothing.wait()
        return True
