"""Quarantines jobs that no node can read, and ends a quarantine when this node can read the job.

A *quarantined* job has a stored problem, and its slots aren't planned until the quarantine ends.
The run loop passes the due jobs that this node can't plan to ``leave_to_others``.

A *note* is a row in which one node says that it can't plan one version of a job. A *parked* job was
switched off after repeated failures. A quarantine has no alert event or job filter of its own, so
it uses those named ``parked``.
"""

import contextlib
import logging
import math
from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.alerts.alerts import enqueue, messages, read_alerts
from everbell.core.health.records import keep_in_view
from everbell.core.lookup import all_jobs
from everbell.domain.alerts.alerts import AlertEvent, reports
from everbell.domain.cluster.node import Node
from everbell.domain.database.stored import is_readable
from everbell.domain.errors import NotFoundError, ScheduleError, StoreConflict, StoreError
from everbell.domain.job import Job
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.ledger.decision import DueJob
from everbell.domain.ledger.planner import PLANNING_ERRORS, PlannerOptions, plan, quarantine
from everbell.domain.machines.machines import matches
from everbell.domain.remembered import Topic, topic
from everbell.domain.run import RunKey
from everbell.engine.base.dependencies import RunEvents
from everbell.engine.base.service import Service
from everbell.engine.job_cache.catalog import Catalog, Entry
from everbell.engine.job_cache.decided_jobs import DecidedJobs
from everbell.ports.clock import Clock
from everbell.ports.store import JobFilter, Store

log = logging.getLogger(__name__)

RETRY_S = 10.0
"""How often this node tries again to read jobs: a time zone may have been installed since."""
SEARCHES = 2
"""The second search finds a quarantine that another node stored during the first."""


class _Unplanned(NamedTuple):
    """A due job that this node can't plan. ``entry.problem`` says why."""

    due: DueJob
    entry: Entry


class Quarantine(Service):
    """Handles jobs that a node can't plan: it lacks their time zone, or they have a newer field.

    The node leaves such a job to the others, and notes that in the database. When every live
    scheduler has noted it, the job is quarantined and reported. A node that can read a quarantined
    job ends the quarantine, and the misfire policy decides on the slots that passed.
    ``on_ended`` is called then.
    """

    name = "quarantine"
    period_s = 2.0

    def __init__(
        self,
        clock: Clock,
        store: Store,
        catalog: Catalog,
        events: RunEvents,
        *,
        decided: DecidedJobs,
        is_scheduler: bool,
        on_ended: Callable[[], None],
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._catalog = catalog
        self._events = events
        self._decided = decided
        self._on_ended = on_ended
        self._is_scheduler = is_scheduler
        self._unplanned: dict[int, _Unplanned] = {}
        """By job id, what the run loop has left to others since the last step."""
        self._noted_versions: dict[int, int] = {}
        """By job id, the version for which this node, as ``_node_id``, has stored its note."""
        self._node_id = ""
        self._searches_left = SEARCHES
        """How many more times this node searches for quarantined jobs.

        A search also reads all parked jobs, so the node only searches after a sign that a job may
        be quarantined. Each of these signs renews the number:

        - The node has started, or has a new id after being declared dead.
        - The run loop has found a due job that this node can't plan.
        - A search has failed, or has found a quarantined job that this node still can't plan.
        """
        self._retry_at_s = -math.inf

    def leave_to_others(self, due: DueJob, entry: Entry) -> None:
        """Note that this node can't plan a due job."""
        self._unplanned[due.id] = _Unplanned(due, entry)
        if self._noted_versions.get(due.id) != due.version:
            self.wake()

    async def step(self) -> float:
        """Quarantine due jobs that no node can plan; from time to time, try to read jobs again."""
        if self._node_id != self._events.node_id:
            self._adopt_node_id()
        if self._unplanned:
            await self._handle_unplanned()
        if self.clock.monotonic() >= self._retry_at_s:
            await self._retry_unreadable()
        if self._noted_versions:
            # A job that has its note no longer wakes this service. So poll, to see whether the
            # other nodes have stored their notes too.
            return self.period_s
        return self._retry_at_s - self.clock.monotonic()

    def _adopt_node_id(self) -> None:
        """Start over after the node has started or was declared dead: notes belong to one id."""
        self._node_id = self._events.node_id
        self._noted_versions = {}
        self._searches_left = SEARCHES

    async def _handle_unplanned(self) -> None:
        """Note the jobs that this node can't plan, and quarantine those that no node can plan."""
        self._searches_left = SEARCHES
        unplanned = list(self._unplanned.values())
        self._unplanned = {}
        await self._store_notes(unplanned)
        for due, entry in await self._refused_by_all(unplanned):
            await self._quarantine(due, entry)

    async def _retry_unreadable(self) -> None:
        """Give another try to the jobs that this node couldn't plan or run."""
        # Without their cached entries, these jobs are read and checked again when they are due.
        # This node couldn't plan the ``unusable`` ones, and couldn't execute the ``unsupported``
        # ones.
        self._catalog.forget([*self._catalog.unusable, *self._catalog.unsupported])
        # A quarantined job never comes due, so only a search finds it.
        if self._is_scheduler and self._searches_left:
            self._searches_left -= 1
            try:
                await self._end_quarantines()
            except StoreError:
                self._searches_left = SEARCHES
                raise
        self._retry_at_s = self.clock.monotonic() + max(RETRY_S, self.period_s)

    async def _store_notes(self, unplanned: list[_Unplanned]) -> None:
        """Store that this node can't plan these jobs, once for each version."""
        now_us = self.clock.now_us()
        for due, entry in unplanned:
            if self._noted_versions.get(due.id) != due.version:
                text = "this node leaves job %s to other nodes: %s"
                log.warning(text, entry.job.name, entry.problem, extra={"job_id": due.id})
                await self._store.remember(_scope(due), self._node_id, b"", now_us)
                self._noted_versions[due.id] = due.version

    async def _refused_by_all(self, unplanned: list[_Unplanned]) -> list[_Unplanned]:
        """Return the jobs for which every other node that could decide them has stored a note."""
        other_schedulers = [
            node
            for node in await self._store.current_nodes()
            if node.id != self._node_id and node.is_up and "scheduler" in node.roles
        ]
        notes = await self._store.recall([_scope(job.due) for job in unplanned])
        refusals = {(scope, node_id) for scope, node_id, _ in notes}
        common_labels = self._decided.common_labels()
        refused = []
        for job in unplanned:
            deciders = other_schedulers
            # If an agent or a pure worker runs the job, every scheduler queues its slots, and so
            # gets a say. Otherwise the job's machines are schedulers, and other workers ignore the
            # job.
            if job.entry.job.definition.run_on not in common_labels:
                deciders = [node for node in deciders if _may_decide(node, job.entry.job)]
            if all((_scope(job.due), node.id) in refusals for node in deciders):
                refused.append(job)
        return refused

    async def _quarantine(self, due: DueJob, entry: Entry) -> None:
        """Quarantine a job, unless it has changed or moved on, and send the ``parked`` alerts."""
        job = entry.job
        now_us = self.clock.now_us()
        decision = quarantine(due, entry.problem).decision
        assert decision is not None
        [answer] = await self._store.decide(self._node_id, [decision], now_us)
        if answer.outcome != "done":
            return
        log.error("quarantined job %s: %s", job.name, entry.problem, extra={"job_id": job.id})
        await keep_in_view(self._store, job.id)  # so that the health checks examine the job
        run_id = RunKey(due.next_slot_us, job.id).id
        event = AlertEvent(
            on="parked", run=run_id, job_id=job.id, job=job.name, at_us=now_us, failures=0
        )
        for alert in await read_alerts(self._store, (job.project_id,), "parked"):
            if reports(alert, job):
                message_runs = await messages(self._store, self.clock, alert, event, "quarantined")
                await enqueue(self._store, self.clock, message_runs)

    async def _end_quarantines(self) -> None:
        """Let the quarantined jobs that this node can plan continue where they stopped."""
        async for job in all_jobs(self._store, JobFilter(parked=True)):
            if not job.quarantined:
                continue  # it is only parked
            now_us = self.clock.now_us()
            if not _can_plan(job, now_us):
                self._searches_left = SEARCHES
                continue
            with contextlib.suppress(StoreConflict, NotFoundError):  # another node was faster
                await self._store.change_job(replace(job, quarantined=""), job.version, now_us)
                log.warning("job %s continues: this node can read it", job.name)
                self._on_ended()


def _may_decide(scheduler: Node, job: Job) -> bool:
    """Return whether a scheduler decides a job whose machines are all schedulers.

    A node can have both roles, scheduler and worker. Such a node counts only if its labels match
    the job's ``run_on``. A node that only schedules counts for every job.
    """
    is_also_worker = "worker" in scheduler.roles
    return not is_also_worker or matches(job.definition.run_on, scheduler.labels)


def _scope(due: DueJob) -> Topic:
    """Return the name under which the store remembers the nodes that can't plan a job."""
    return topic("unreadable", due.id, due.version)


def _can_plan(job: Job, now_us: int) -> bool:
    """Return whether a trial plan of a job's next slot succeeds on this node."""
    if not is_readable(job):
        return False
    cursor_us = job.next_slot_us or now_us
    due = DueJob(
        id=job.id, version=job.version, project_id=job.project_id, next_slot_us=cursor_us, active=0
    )
    try:
        schedule = compile_schedule(job.definition, job.uuid, job.created_us)
        plan(due, job.definition, schedule, now_us, PlannerOptions(look_ahead_us=0, grace_us=0))
    except (ScheduleError, *PLANNING_ERRORS):
        return False
    return True
