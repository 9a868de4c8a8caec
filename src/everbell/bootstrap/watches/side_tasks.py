"""Supervises the *side tasks* of a node or an agent: its endless tasks outside the engine.

An example is the check for stalled jobs. If a bug ended it, jobs would keep running, and nobody
would notice that the alerts have stopped. So we log the crash, announce it for ``everbell status``
and ``doctor``, and start the task again. The engine's services are different: jobs depend on them,
so their crash stops the node.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterator

from everbell.domain.health.crashed_tasks import CRASH_SHOWN_S
from everbell.ports.clock import Clock

log = logging.getLogger(__name__)

FIRST_PAUSE_S = 5.0
LONGEST_PAUSE_S = 60.0
"""The pause doubles up to this, so that a task which always crashes doesn't flood the log."""

SideTask = Callable[[], Awaitable[None]]
"""Runs a side task until it is cancelled, or has nothing left to do. It may be called again."""


class SideTasks:
    """Starts side tasks, and remembers which of them have crashed."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._last_crash_s: dict[str, float] = {}

    def start(self, name: str, run: SideTask) -> asyncio.Task[None]:
        """Start a task, which the caller must cancel. Users see its name if it crashes."""
        return asyncio.get_running_loop().create_task(self._supervise(name, run), name=name)

    @contextlib.contextmanager
    def running(self, name: str, run: SideTask) -> Iterator[None]:
        """Run a task during a block."""
        task = self.start(name, run)
        try:
            yield
        finally:
            task.cancel()

    @contextlib.contextmanager
    def step(self, name: str, purpose: str) -> Iterator[None]:
        """Report a bug in one step of the task ``name`` as its crash, but let it continue."""
        try:
            yield
        except Exception:  # service loop: after a restart, the same step would fail first again
            log.exception("can't %s", purpose)
            self._last_crash_s[name] = self._clock.monotonic()

    def crashed(self) -> tuple[str, ...]:
        """Return the names of the tasks that have crashed recently."""
        since_s = self._clock.monotonic() - CRASH_SHOWN_S
        return tuple(name for name, crash_s in self._last_crash_s.items() if crash_s > since_s)

    async def _supervise(self, name: str, run: SideTask) -> None:
        supervisor = asyncio.current_task()
        assert supervisor is not None
        pause_s = FIRST_PAUSE_S
        while True:
            try:
                return await run()
            except Exception:  # service loop: a side task must never stop the jobs
                if supervisor.cancelling():  # an error of its cleanup replaced the cancellation
                    log.exception("the task `%s` has a bug in its cleanup", name)
                    return None
                log.exception("the task `%s` has a bug; it starts again in %g s", name, pause_s)
            self._last_crash_s[name] = self._clock.monotonic()
            await self._clock.sleep(pause_s)
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
