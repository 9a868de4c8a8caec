"""The base class of a node's background loops, which are called *services*.

A service does a step, pauses, and repeats. Another part of the node can *wake* it, which ends the
pause. ``until_available`` gives a single run the same patience with an unavailable database.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from everbell.domain.errors import StoreConflict, StoreError, StoreUnavailable, StoreUnknownOutcome
from everbell.domain.run import Run
from everbell.ports.clock import Clock

log = logging.getLogger(__name__)

IDLE_S = 3600.0
"""The pause of a service that only works when it is woken."""
RETRY_MIN_S = 0.05
RETRY_MAX_S = 1.0
"""The pause after a step that couldn't use the database doubles between these limits."""
LOGGED_FAILURES = 8
LOG_EVERY = 30
"""The first failures in a row are all logged; after these, only one in this many is."""
READ_PAUSE_S = 0.1
READ_PAUSE_MAX_S = 5.0
"""The pause of ``until_available`` doubles between these limits."""


def until_available[**P, T](
    clock: Clock, run: Run, read: Callable[P, Awaitable[T]]
) -> Callable[P, Awaitable[T]]:
    """Wrap ``read`` so that it repeats until the database answers.

    An outage then only delays the run. Whatever ``read`` writes must be safe to repeat.
    """

    async def repeated(*args: P.args, **kwargs: P.kwargs) -> T:
        pause_s = READ_PAUSE_S
        while True:
            try:
                return await read(*args, **kwargs)
            except (StoreUnavailable, StoreConflict, StoreUnknownOutcome) as error:
                log.warning("run %s waits for the database: %s", run.id, error)
                await clock.sleep(pause_s)
                pause_s = min(pause_s * 2, READ_PAUSE_MAX_S)

    return repeated


class Wakeup:
    """An event that ends the wait of one task early; much cheaper than ``asyncio.timeout``."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        """Wake the waiting task, or the next one that waits."""
        self._is_set = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def wait(self, seconds: float) -> None:
        """Return when set, or after ``seconds``; then reset."""
        if seconds <= 0:
            # Let other services run, even if the database always answers at once.
            await self._clock.sleep(0)
        elif not self._is_set:
            loop = asyncio.get_running_loop()
            self._waiter = loop.create_future()
            timer = loop.call_later(seconds, self.set)
            try:
                await self._waiter
            finally:
                timer.cancel()
        self._is_set = False


class DatabaseOutage(NamedTuple):
    """Since when (monotonic) the steps of a service fail for the database, and the latest error."""

    since_s: float
    error: StoreError


class Service:
    """Repeats ``step`` in one task.

    ``step`` returns the seconds until its next call; ``wake`` ends that wait early. If the database
    is unavailable, ``step`` is retried with backoff. Any other error is a bug: it is passed
    to ``on_failure``, which stops the node.
    """

    name = "service"
    period_s = 1.0
    """The usual pause between two steps."""
    retry_max_s = RETRY_MAX_S

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.wakeup = Wakeup(clock)
        self.healthy = True
        self.outage: DatabaseOutage | None = None
        self._is_pause_requested = False
        """True from ``pause_polls`` until ``resume_polls``."""
        self.is_paused = False
        """Whether that request has taken effect: the service now waits until it is woken."""
        self._task: asyncio.Task[None] | None = None

    def start(self, on_failure: Callable[[str, BaseException], None]) -> None:
        """Start the task; return at once."""
        if self._task is None:
            loop = asyncio.get_running_loop()
            self._task = loop.create_task(self._run(on_failure), name=self.name)

    async def stop(self) -> None:
        """End the task and wait for its end. May be called twice."""
        task = self._task
        self._task = None
        if task is None:
            return
        task.cancel()
        try:
            await task
        except asyncio.CancelledError:
            # That is the expected end of the task, unless the caller itself is being cancelled.
            caller = asyncio.current_task()
            if caller is not None and caller.cancelling():
                raise

    def wake(self) -> None:
        """Make the next step run now."""
        self.wakeup.set()

    def poll_every(self, seconds: float) -> None:
        """Change the usual pause between two steps."""
        self.period_s = seconds

    def pause_polls(self) -> None:
        """After one more step, wait for ``wake`` or ``resume_polls`` instead of the usual pause."""
        self._is_pause_requested = True

    def resume_polls(self) -> None:
        """Make the next step run now, and the later ones at their usual times."""
        self._is_pause_requested = False
        self.is_paused = False
        self.wake()

    async def step(self) -> float:
        """Do one round of work; return the seconds until the next."""
        raise NotImplementedError

    async def _run(self, on_failure: Callable[[str, BaseException], None]) -> None:
        retry_pause_s = RETRY_MIN_S
        failures = 0
        while True:
            try:
                was_pause_requested = self._is_pause_requested
                delay_s = await self.step()
                # Pause only after a step that began after the request, because an earlier step
                # may have missed work. A delay of 0 means that work is left.
                is_last_step = was_pause_requested and self._is_pause_requested
                self.is_paused = is_last_step and delay_s > 0
                if self.is_paused:
                    delay_s = IDLE_S
                retry_pause_s = RETRY_MIN_S
                failures = 0
                self.healthy = True
                self.outage = None
            except (StoreUnavailable, StoreConflict, StoreUnknownOutcome) as error:
                self.healthy = False
                since_s = self.outage.since_s if self.outage else self.clock.monotonic()
                self.outage = DatabaseOutage(since_s, error)
                failures += 1
                if failures <= LOGGED_FAILURES or failures % LOG_EVERY == 0:
                    text = "%s: database unavailable, retrying in %.2f s: %s"
                    log.warning(text, self.name, retry_pause_s, error)
                delay_s = retry_pause_s
                retry_pause_s = min(retry_pause_s * 2, self.retry_max_s)
            except Exception as error:  # service loop: every failure stops the node
                self.healthy = False
                log.exception("%s failed", self.name)
                on_failure(self.name, error)
                return
            await self.wakeup.wait(delay_s)
