"""Does the periodic work for the attempts that run on this node, and for the runs that wait here.

One loop serves them all, so that a run needs no timers of its own. A short run goes from *claimed*
straight to its result in the database. Only a long run is *marked* as running in between.

Every scheduler and worker runs this service. It sleeps while the node has no runs.
"""

import logging
from collections.abc import Callable, Sequence

from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Run
from everbell.domain.times import US
from everbell.engine.base.service import IDLE_S, Service
from everbell.engine.running.attempt import AttemptRunner
from everbell.engine.running.blocked_lanes import BlockedLanes
from everbell.engine.running.claims import Claims
from everbell.engine.running.inflight import Attempt, InFlight
from everbell.ports.clock import Clock
from everbell.ports.store import Store

log = logging.getLogger(__name__)

LONG_RUN_US = US
"""A run that takes longer than this is marked as running; shorter ones cost no extra write."""
IDLE_STEPS = 10
"""The reporter sleeps after this many steps with nothing to report."""


class Reporter(Service):
    """Watches running attempts: stores their output, marks long ones, stops overdue ones.

    Due runs may wait here for a limit, such as the number of workers. The reporter puts those that
    have waited too long back into the database's queue, for other nodes. It also stores which
    limits are exhausted, so that ``everbell why`` can name them.
    """

    name = "reporter"
    period_s = 0.2

    def __init__(
        self,
        clock: Clock,
        store: Store,
        *,
        attempts: AttemptRunner,
        blocked_lanes: BlockedLanes,
        claims: Claims,
        inflight: InFlight,
        node_id: Callable[[], str],
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._attempts = attempts
        self._inflight = inflight
        self._claims = claims
        self._node_id = node_id
        self._blocked_lanes = blocked_lanes
        self._idle_steps = 0

    async def step(self) -> float:
        """Check the running attempts once."""
        now_us = self.clock.now_us()
        running = list(self._inflight.running.values())
        self._attempts.stop_overrun(running)
        for attempt in running:
            self._attempts.store_output(attempt)
        await self._mark_long_runs(running, now_us)
        await self._store_waits_of_long_runs(running, now_us)
        await self._claims.return_late()
        await self._blocked_lanes.update(self._node_id())
        is_active = running or self._inflight.count("ready") or self._blocked_lanes.has_any()
        self._idle_steps = 0 if is_active else self._idle_steps + 1
        return IDLE_S if self._idle_steps >= IDLE_STEPS else self.period_s

    async def _mark_long_runs(self, running: Sequence[Attempt], now_us: int) -> None:
        """Store that long runs are running, and stop those that are no longer this node's."""
        long_attempts: list[Attempt] = []
        starts: list[tuple[Run, int]] = []
        for attempt in running:
            # The result of an attempt that has ended is about to be stored anyway.
            if attempt.is_start_stored or attempt.has_ended or attempt.started_us is None:
                continue
            if _is_long(attempt, now_us):
                long_attempts.append(attempt)
                starts.append((attempt.run, attempt.started_us))
        if not starts:
            return
        answers = await self._store.mark_running(starts)

        # "stale" means that the database no longer has this claim, and we normally stop the
        # attempt. But deleting a job lists its active runs as *lingering*: work that goes on
        # without its row. Those continue, as they would if they had been marked before that.
        listed = await self._store.list_lingering() if "stale" in answers else []
        lingering = {(work.key, work.attempt) for work in listed if work.node == self._node_id()}
        for attempt, answer in zip(long_attempts, answers, strict=True):
            # "busy": another process has locked the run, so the next step tries again.
            attempt.is_start_stored = answer != "busy"
            key = attempt.run.key
            if (key, attempt.run.attempt) in lingering:
                continue
            # An attempt that has ended meanwhile is stale too, and its retry may be running.
            if answer == "stale" and self._inflight.running.get(key) is attempt:
                text = "stopping run %s: another node has taken it over, or its job was deleted"
                log.warning(text, key.id, extra={"run_id": key.id, "job_id": key.job_id})
                attempt.stop(ReasonCode.SUPERSEDED)

    async def _store_waits_of_long_runs(self, running: Sequence[Attempt], now_us: int) -> None:
        """Store which limit has delayed each long run, so that users see it before the run ends."""
        late = [attempt for attempt in running if attempt.has_unstored_wait]
        late = [attempt for attempt in late if _is_long(attempt, now_us)]
        if not late:
            return
        await self._store.set_waited_for([attempt.run for attempt in late])
        for attempt in late:
            attempt.has_unstored_wait = False

    def on_active(self) -> None:
        """Wake up: runs have started, or have to wait."""
        if self._idle_steps >= IDLE_STEPS:
            self._idle_steps = 0
            self.wake()


def _is_long(attempt: Attempt, now_us: int) -> bool:
    return attempt.started_us is not None and now_us - attempt.started_us >= LONG_RUN_US
