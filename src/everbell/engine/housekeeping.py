"""Takes over runs of dead nodes, reports running ones, and deletes old history.

An *orphan* is a run that the database shows as active on a dead node. A *forgotten* run is active
on this node according to the database, but this node doesn't have it. A *verdict* says whether such
a run is queued again or given up.
"""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Callable, Sequence

from everbell.core.lookup import nodes_without_history_until_us
from everbell.core.runs import link_earlier_runs
from everbell.domain.agents.agents import is_session_id
from everbell.domain.attempts.settle import Defaults, has_only_waited, recover
from everbell.domain.cluster.formats import Since
from everbell.domain.database.stored import is_readable
from everbell.domain.errors import NotFoundError
from everbell.domain.job import US, Job
from everbell.domain.records import LIVING, Node, name_scope
from everbell.domain.run import Run, RunKey, Settlement
from everbell.domain.runs.work import listing_of
from everbell.engine.agents.silent import SilentAgents
from everbell.engine.heartbeat import Heartbeat
from everbell.engine.node_clock import NodeClock
from everbell.engine.run_loop import RunLoop
from everbell.engine.service import IDLE_S, Service
from everbell.engine.successors import Successors
from everbell.ports.clock import Clock
from everbell.ports.store import NewRun, Store, Verdict

log = logging.getLogger(__name__)

ORPHANS_MAX = 500
DEAD_POLL_S = 0.25
"""Polling interval for dead nodes, if the database notices a death at once."""
UNREADABLE_S = 30.0
"""How long a node leaves the orphaned run of a job that it can't read to other nodes."""
LONG_RUN_US = US
"""A run that takes longer than this is marked as running; shorter ones cost no extra write."""
IDLE_STEPS = 10
"""The reporter sleeps after this many steps with nothing to report."""
PURGE_MAX = 2000
WRONG_CLOCK_S = 5.0
"""Pause while the clock is wrong."""
DAY_US = 86_400 * US


class Recovery(Service):
    """Declares nodes dead, and takes over or gives up their runs. Runs on every node.

    ``on_death`` is called when a node died, ``on_recovered`` when its runs are in the queue.

    ``is_waiting``: this node found runs with expired leases when it started, and can't tell yet
    whether their nodes are dead (see ``Heartbeat.lease_check_time_us``).
    """

    name = "recovery"

    def __init__(
        self,
        clock: NodeClock,
        *,
        store: Store,
        heartbeat: Heartbeat,
        agents: SilentAgents,
        defaults: Defaults,
        on_death: Callable[[], None],
        on_recovered: Callable[[], None],
        period_s: float,
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._successors = Successors(clock, store)
        self._heartbeat = heartbeat
        self._agents = agents
        self._defaults = defaults
        self._on_death = on_death
        self._on_recovered = on_recovered
        self._on_stored_time = clock.on_stored_time
        self.period_s = period_s
        self._check_orphans_at_s = -math.inf
        self._is_alone = False
        self._cancelled: set[RunKey] = set()
        self._forgotten: list[Run] = []
        self._left_at_s: dict[RunKey, float] = {}
        self.is_waiting = False

    async def catch_up(self) -> None:
        """Take over the runs of dead nodes before this node plans any slots.

        Otherwise those runs would count as active, and their jobs would skip slots.
        """
        while not await self.step():
            pass
        await self._check_waiting()

    async def _check_waiting(self) -> None:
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
        polls_often = self._store.sees_deaths and not self._is_alone
        pause_s = min(DEAD_POLL_S, self.period_s) if polls_often else self.period_s
        if not self._heartbeat.lease_checks_reliable():
            return pause_s
        if await self._agents.extend_after_outage():
            return 0.0  # that took time, so check again whether this node can judge
        lease_check_time_us = self._heartbeat.lease_check_time_us()
        if dead := await self._store.declare_dead(lease_check_time_us):
            log.warning("lost %s: %s", _count(len(dead), "node"), ", ".join(dead))
            self._check_orphans_at_s = -math.inf
            self._on_death()
        if self.clock.monotonic() < self._check_orphans_at_s:
            return pause_s
        if self.is_waiting:
            # Before recovering: a read of due jobs that is in progress still counts these runs.
            await self._check_waiting()
        orphans_max = self._orphans_max()
        orphans = await self._store.orphans(lease_check_time_us, orphans_max)
        if not self._heartbeat.lease_checks_reliable():
            return pause_s  # after a pause, the others may run by an earlier time than the query's
        now_us = self.clock.now_us()
        forgotten = self._forgotten[:]
        orphans = list({run.key: run for run in (*forgotten, *orphans)}.values())
        job_ids = sorted({run.key.job_id for run in orphans})
        jobs = {job.id: job for job in await self._store.get_jobs(job_ids)} if job_ids else {}
        has_more = len(orphans) >= orphans_max
        orphans, verdicts = await self._agents.decide(orphans, jobs)
        orphans = self._not_left_to_others(orphans, jobs, forgotten)
        if orphans or verdicts:
            formats = {node.id: node.format for node in await self._store.list_nodes()}
            forgotten_keys = {run.key for run in forgotten}
            for run in orphans:
                # The database has lost the end of a forgotten run, so it may have lost the start.
                node_format = None if run.key in forgotten_keys else formats.get(run.node, 0)
                job = jobs.get(run.key.job_id)
                verdicts.append(await self._verdict(run, job, node_format, now_us))
                if run.cancel_requested and run.due_us > now_us:
                    self._cancelled.add(run.key)
            count = await self._store.recover(verdicts, now_us)
            del self._forgotten[: len(forgotten)]
            log.warning("recovered %s from dead nodes", _count(count, "run"))
            self._on_recovered()
            # Runs that were claimed while the clock was ahead must not wait for that time again.
            self._on_stored_time(max(_reached_us(verdict.run) for verdict in verdicts))
        await self._end_cancelled(now_us)
        await self._agents.report_takeovers()
        if has_more and (verdicts or self._orphans_max() > orphans_max):
            return 0.0
        self._check_orphans_at_s = self.clock.monotonic() + self.period_s - DEAD_POLL_S / 2
        return pause_s

    async def _verdict(
        self, run: Run, job: Job | None, node_format: int | None, now_us: int
    ) -> Verdict:
        """Decide whether an orphan is queued again or given up.

        ``node_format`` is the format of the run's node. It is None if the run's row may not show
        that the run has started.
        """
        definition = job.definition if job is not None and is_readable(job) else None
        if definition and node_format is not None and has_only_waited(run, definition, node_format):
            return Verdict(run=run, state="queued", reason="node_died", has_only_waited=True)
        state, reason = recover(run, definition, self._defaults, now_us)
        then: tuple[NewRun, ...] = ()
        if state == "lost" and job is not None and definition is not None:
            then = await self._successors.find(run, job, Settlement(state="lost"), now_us)
        listing = listing_of(run, definition, state)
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
        self, orphans: list[Run], jobs: dict[int, Job], own: list[Run]
    ) -> list[Run]:
        """Return the orphans that this node decides now.

        If this node can't read a job's policies, it can only record the run as lost. So it leaves
        such a run to other nodes for ``UNREADABLE_S``, unless it is alone or the run is its
        ``own``.
        """
        now_s = self.clock.monotonic()
        unreadable = {job.id for job in jobs.values() if not is_readable(job)}
        self._left_at_s = {
            run.key: self._left_at_s.get(run.key, now_s)
            for run in orphans
            if run.key.job_id in unreadable and run not in own and not self._is_alone
        }
        since_s = self._left_at_s.get
        return [run for run in orphans if now_s - since_s(run.key, -math.inf) >= UNREADABLE_S]


class Reporter(Service):
    """Watches running attempts: stores their output, marks long ones, stops overdue ones.

    It also returns runs that have waited too long for a limit here, and stores the full limits.
    """

    name = "reporter"
    period_s = 0.2

    def __init__(
        self,
        clock: Clock,
        store: Store,
        run_loop: RunLoop,
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._attempts = run_loop.attempts
        self._inflight = run_loop.inflight
        self._claims = run_loop.claims
        self._run_loop = run_loop
        self._blocked = run_loop.blocked_lanes
        self._idle_steps = 0

    async def step(self) -> float:
        """Check the running attempts once."""
        now_us = self.clock.now_us()
        running = list(self._inflight.running.values())
        for attempt in running:
            self._attempts.stop_overrun(attempt)
        for attempt in running:
            self._attempts.store_output(attempt)
        long_attempts = [
            (attempt, attempt.started_us)
            for attempt in running
            if not attempt.is_marked
            and attempt.started_us is not None
            and now_us - attempt.started_us >= LONG_RUN_US
        ]
        if long_attempts:
            answers = await self._store.mark_running(
                [(attempt.run, at_us) for attempt, at_us in long_attempts], now_us
            )
            for (attempt, _), answer in zip(long_attempts, answers, strict=True):
                attempt.is_marked = answer != "busy"
                key = attempt.run.key
                if answer == "stale" and key in self._inflight.running:
                    text = "stopping run %s: another node has taken it over, or its job was deleted"
                    log.warning(
                        text, attempt.run.id, extra={"run_id": key.id, "job_id": key.job_id}
                    )
                    self._claims.cancel([key], "superseded")
        await self._claims.return_late()
        await self._blocked.update(self._run_loop.node_id)
        is_active = running or self._inflight.count("ready") or self._blocked.has_any()
        self._idle_steps = 0 if is_active else self._idle_steps + 1
        return IDLE_S if self._idle_steps >= IDLE_STEPS else self.period_s

    def on_active(self) -> None:
        """Wake up: runs have started, or have to wait."""
        if self._idle_steps >= IDLE_STEPS:
            self._idle_steps = 0
            self.wake()


class Retention(Service):
    """Deletes ended runs and audit entries that are older than the settings allow.

    It uses the earliest possible time: a clock that is ahead would delete recent history.
    """

    name = "retention"
    clock: NodeClock
    period_s = 3600.0
    """A step reads all failed work and all nodes, and history expires only once a day."""

    def __init__(
        self,
        clock: NodeClock,
        store: Store,
        history_days: float,
        audit_days: float,
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._history_us = int(history_days * DAY_US)
        self._audit_us = int(audit_days * DAY_US)
        self._has_more_history = False
        self._last_work: RunKey | None = None

    async def step(self) -> float:
        """Delete one batch, in whole days (UTC), because some databases can drop these at once."""
        if not self.clock.agrees_with_database():
            return min(WRONG_CLOCK_S, self.period_s)
        now_us = self.clock.certain_us()
        before_us = now_us - self._history_us
        # First, because work whose successful retry was deleted would count as expired.
        if not self._has_more_history and await self._forget_settled_work():
            return 0.1
        deleted = await self._store.purge(before_us - before_us % DAY_US, PURGE_MAX)
        self._has_more_history = deleted >= PURGE_MAX
        if self._has_more_history:
            return 0.1
        for node in await self._store.list_nodes():
            if node.heartbeat_us < now_us - DAY_US:
                await self._store.remember(name_scope(node.id), node.name, b"", now_us)
        await nodes_without_history_until_us(self._store, keep=True)
        await self._store.prune_nodes(now_us - DAY_US)
        await self._store.purge_audit(now_us - self._audit_us)
        await self._store.purge_credentials(now_us)
        return self.period_s

    async def _forget_settled_work(self) -> bool:
        """Check the next page of failed work, and return whether there is more."""
        store = self._store
        if self._last_work is None:
            # The list has the nodes of the last day, so it shows a recent upgrade.
            nodes = await store.list_nodes()
            if any(node.format < Since.LINKED_RUNS and not node.is_agent for node in nodes):
                await link_earlier_runs(store)
        page = await store.settled_work(PURGE_MAX, self._last_work)
        if settled := [key for key, is_settled in page.items() if is_settled]:
            await store.forget_work(settled)
        self._last_work = list(page)[-1] if len(page) == PURGE_MAX else None
        return self._last_work is not None


def _reached_us(run: Run) -> int:
    """Return a time that the clock of a run's node has certainly reached.

    If the run is running, a correction of the clock may have moved ``claimed_us`` back.
    """
    return run.due_us if run.state == "running" else min(run.claimed_us or 0, run.due_us)


def _count(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
