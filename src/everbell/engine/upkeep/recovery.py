"""Declares nodes dead when their leases have expired, and takes over their runs.

A *lease* is the time for which a node counts as alive after its heartbeat. An *orphan* is a run
that the database shows as active on a dead node, or on an agent that is out of contact. A
*forgotten* run is active on this node according to the database, but this node doesn't have it.
A *verdict* says whether such a run is queued again or given up as lost.

Every scheduler and worker runs this service. An *agent* runs commands on another machine, and may
only have lost its connection. So ``engine/agents/silent.py`` decides about its runs first.
"""

import contextlib
import logging
import math
from collections.abc import Callable, Sequence

from everbell.core.batching import together
from everbell.domain.agents.agents import is_session_id
from everbell.domain.amounts import count
from everbell.domain.attempts.retries import Defaults, has_only_waited, is_retry_ahead, recover
from everbell.domain.cluster.node import LIVING, Node
from everbell.domain.database.stored import is_readable
from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import RetryDecision, Run, RunKey
from everbell.domain.work.undone import listing_of
from everbell.engine.agents.silent import SilentAgents
from everbell.engine.base.node_clock import NodeClock
from everbell.engine.base.service import Service
from everbell.engine.cluster.heartbeat import Heartbeat
from everbell.engine.results.successors import Successors
from everbell.ports.observer import RunObserver
from everbell.ports.store import NewRun, Store, Verdict

log = logging.getLogger(__name__)

ORPHANS_MAX = 500
"""How many orphans one step recovers."""
DEAD_POLL_S = 0.25
"""Polling interval for dead nodes, if the database notices a death at once."""
UNREADABLE_S = 30.0
"""How long a node leaves the orphaned run of a job that it can't read to other nodes."""


class Recovery(Service):
    """Declares nodes dead, and takes over or gives up their runs.

    ``on_death`` is called when a node died, ``on_recovered`` when its runs are in the queue.

    ``is_waiting``: this node found runs with expired leases when it started, and can't tell yet
    whether their nodes are dead (see ``Heartbeat.lease_check_time_us``). The slot planner reads
    this through ``is_recovering``. Meanwhile, it postpones plans that skip a slot or replace a run.
    """

    name = "recovery"

    def __init__(  # noqa: PLR0913  (names each part that it uses)
        self,
        clock: NodeClock,
        *,
        store: Store,
        heartbeat: Heartbeat,
        agents: SilentAgents,
        defaults: Defaults,
        shift_to_run_time: Callable[[str], int],
        on_death: Callable[[], None],
        on_recovered: Callable[[], None],
        period_s: float,
        observer: RunObserver | None = None,
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._successors = Successors(clock, store, shift_to_run_time)
        self._heartbeat = heartbeat
        self._agents = agents
        self._defaults = defaults
        self._observer = observer
        self._on_death = on_death
        self._on_recovered = on_recovered
        self._on_stored_time = clock.on_stored_time
        self.period_s = period_s
        self._check_orphans_at_s = -math.inf
        self._is_alone = False
        self._forgotten: list[Run] = []
        self._cancelled: set[RunKey] = set()
        """Recovered runs that were cancelled before they were due, and still have to be ended."""
        self._unreadable_since_s: dict[RunKey, float] = {}
        """When this node first saw each orphan whose job it can't read."""
        self.is_waiting = False

    async def catch_up(self) -> None:
        """Take over the runs of dead nodes before this node plans any slots.

        Otherwise those runs would count as active, and their jobs would skip slots.
        """
        pause_s = 0.0
        while not pause_s:  # no pause means that there is more to do
            pause_s = await self.step()
        await self._check_waiting()

    async def _check_waiting(self) -> None:
        """Update ``is_waiting``. The orphans of agents don't count: they may wait for long."""
        orphans = await self._store.orphans(self.clock.now_us(), self._orphans_max())
        self.is_waiting = any(not is_session_id(run.node) for run in orphans)

    def _orphans_max(self) -> int:
        """Return how many orphans to read: those that wait for agents must not hide the others."""
        return ORPHANS_MAX + self._agents.waiting

    def on_nodes_seen(self, nodes: Sequence[Node]) -> None:
        """Poll for dead nodes often only while there are others that can die."""
        was_alone = self._is_alone
        own_id = self._heartbeat.node_id
        self._is_alone = all(
            node.id == own_id or node.is_agent or node.state not in LIVING for node in nodes
        )
        if was_alone and not self._is_alone:
            self.wake()

    def add_orphans(self, runs: Sequence[Run]) -> None:
        """Treat runs of this node like those of a dead one: their results are lost."""
        if runs:
            self._forgotten += runs
            self._check_orphans_at_s = -math.inf
            self.wake()

    async def step(self) -> float:
        """Check leases. Look for orphaned runs if a node died, and every ``period_s``."""
        pause_s = self._usual_pause_s()
        if not self._heartbeat.lease_checks_reliable():
            return pause_s
        if await self._agents.extend_after_outage():
            return 0.0  # that took time, so check again whether this node can judge

        # 1. Declare nodes dead.
        lease_check_time_us = self._heartbeat.lease_check_time_us()
        if dead := await self._store.declare_dead(lease_check_time_us):
            log.warning("lost %s: %s", count(len(dead), "node"), ", ".join(dead))
            self._check_orphans_at_s = -math.inf
            self._on_death()
        if self.clock.monotonic() < self._check_orphans_at_s:
            return pause_s

        # 2. Read their runs.
        if self.is_waiting:
            # The planner may be holding a list of due jobs that still counts the orphans as active.
            # If we cleared the flag right after recovering them, it would skip slots as overlaps.
            # So check first, which leaves the flag set until the next search for orphans.
            await self._check_waiting()
        limit = self._orphans_max()
        orphans = await self._store.orphans(lease_check_time_us, limit)
        if not self._heartbeat.lease_checks_reliable():
            # This process may have been suspended during the query. If the other nodes' clocks were
            # set back meanwhile, their new leases look expired at ``lease_check_time_us``.
            return pause_s

        # 3. Recover them.
        has_more = await self._recover(orphans, limit)
        if has_more:
            return 0.0
        # Half a poll early, so that the step that comes after ``period_s`` doesn't miss this time.
        self._check_orphans_at_s = self.clock.monotonic() + self.period_s - DEAD_POLL_S / 2
        return pause_s

    def _usual_pause_s(self) -> float:
        if self._store.sees_deaths and not self._is_alone:
            return min(DEAD_POLL_S, self.period_s)
        return self.period_s

    async def _recover(self, orphans: Sequence[Run], limit: int) -> bool:
        """Recover these orphans and the forgotten runs.

        Return whether another read would find more: this one has reached its ``limit``, and the
        next one wouldn't return just the same runs.
        """
        now_us = self.clock.now_us()
        forgotten = self._forgotten[:]  # a copy: more may be added while this waits
        runs_by_key = {run.key: run for run in (*forgotten, *orphans)}
        runs = list(runs_by_key.values())
        jobs = await self._jobs_of(runs)

        remaining, verdicts = await self._agents.decide(runs, jobs)
        remaining = self._not_left_to_others(remaining, jobs, forgotten)
        if remaining or verdicts:
            verdicts += await self._verdicts(remaining, jobs, forgotten, now_us)
            recovered = await self._store.recover(verdicts, now_us)
            del self._forgotten[: len(forgotten)]
            log.warning("recovered %s from dead nodes", count(recovered, "run"))
            if recovered and self._observer is not None:  # 0 = another node was faster
                self._observer.lost(
                    [verdict.run for verdict in verdicts if verdict.state == "lost"]
                )
            self._on_recovered()
            # The dead node's clock may have been ahead, so that these runs are due far in the
            # future. If this time is in the future, the call starts a correction of such runs.
            self._on_stored_time(max(_reached_us(verdict.run) for verdict in verdicts))
        await self._end_cancelled(now_us)
        await self._agents.report_failovers()

        # Runs that stay with a silent agent are read again each time. But they raise the limit, so
        # if there are more of them than before, the next read reaches further orphans.
        more_wait_for_agents = self._orphans_max() > limit
        next_read_differs = bool(verdicts) or more_wait_for_agents
        return len(runs) >= limit and next_read_differs

    async def _jobs_of(self, runs: Sequence[Run]) -> dict[int, Job]:
        if not runs:
            return {}
        job_ids = sorted({run.key.job_id for run in runs})
        return {job.id: job for job in await self._store.get_jobs(job_ids)}

    async def _verdicts(
        self, runs: Sequence[Run], jobs: dict[int, Job], forgotten: Sequence[Run], now_us: int
    ) -> list[Verdict]:
        """Return a verdict for each run, and note the runs that ``_end_cancelled`` has to end."""
        formats = {node.id: node.format for node in await self._store.list_nodes()}
        forgotten_keys = {run.key for run in forgotten}
        verdicts = await together(
            self._verdict(
                run,
                jobs.get(run.key.job_id),
                formats.get(run.node, 0),
                now_us,
                # The database has lost the end of a forgotten run, so it may have lost the start.
                may_lack_start=run.key in forgotten_keys,
            )
            for run in runs
        )
        for run in runs:
            if run.cancel_requested and run.due_us > now_us:
                self._cancelled.add(run.key)
        return verdicts

    async def _verdict(
        self, run: Run, job: Job | None, node_format: int, now_us: int, *, may_lack_start: bool
    ) -> Verdict:
        """Decide whether an orphan is queued again or given up.

        ``node_format`` stands for the release of the run's node, which decides whether the node
        would have stored the run's start. ``may_lack_start``: even so, the run may have started
        without its row showing that.
        """
        if is_retry_ahead(run, now_us):
            return Verdict.of_waiting_retry(run)
        definition = job.definition if job is not None and is_readable(job) else None
        # A run that was claimed but certainly never started can simply be queued again.
        if definition and not may_lack_start and has_only_waited(run, definition, node_format):
            return Verdict(
                run=run, state="queued", reason=ReasonCode.NODE_DIED, has_only_waited=True
            )
        state, reason = recover(run, definition, self._defaults, now_us)
        then: tuple[NewRun, ...] = ()
        if state == "lost" and job is not None and definition is not None:
            then = await self._successors.find(run, job, RetryDecision(state="lost"), now_us)
        listing = listing_of(run, definition, state)  # whether it joins the list of failed work
        return Verdict(run=run, state=state, reason=reason, then=then, listing=listing)

    async def _end_cancelled(self, now_us: int) -> None:
        """End the cancelled runs whose node died before it could stop them.

        Recovery has queued these runs, and cancelling a queued run ends it at once.
        """
        for key in sorted(self._cancelled):
            with contextlib.suppress(NotFoundError):
                await self._store.request_cancel(key, now_us)
            self._cancelled.remove(key)

    def _not_left_to_others(
        self, orphans: list[Run], jobs: dict[int, Job], forgotten: list[Run]
    ) -> list[Run]:
        """Return the orphans that this node decides now.

        If this node can't read a job's policies, it can only record the run as lost. So it leaves
        such a run to other nodes for ``UNREADABLE_S``, unless it is alone or the run is one of its
        own ``forgotten`` runs.
        """
        now_s = self.clock.monotonic()
        unreadable = {job.id for job in jobs.values() if not is_readable(job)}
        earlier_since_s = self._unreadable_since_s
        self._unreadable_since_s = {}
        decided_here = []
        for run in orphans:
            if run.key.job_id in unreadable and run not in forgotten and not self._is_alone:
                since_s = earlier_since_s.get(run.key, now_s)
                self._unreadable_since_s[run.key] = since_s
                if now_s - since_s < UNREADABLE_S:
                    continue
            decided_here.append(run)
        return decided_here


def _reached_us(run: Run) -> int:
    """Return a time that the clock of a run's node has certainly reached.

    If the run is running, a correction of the clock may have moved ``claimed_us`` back.
    """
    return run.due_us if run.state == "running" else min(run.claimed_us or 0, run.due_us)
