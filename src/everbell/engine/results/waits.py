"""Moves the deadline of runs that wait for the jobs in their ``needs``.

Such a run is queued, and its ``due_us`` is the *deadline* at which it stops waiting. The deadline
moves in two cases. After an *outage*, a time in which no node ran, the heartbeat gives the runs
that time back. When a job's ``wait`` changes, ``needs.py`` applies the new value.
"""

import logging
from collections.abc import Sequence

from msgspec.structs import replace

from everbell.config.schema import NodeSettings
from everbell.domain.cluster.node import LIVING, Node
from everbell.domain.errors import ScheduleError
from everbell.domain.job import Job
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.policies import Needs
from everbell.domain.ledger.outage import Outage
from everbell.domain.pipelines.needs import wait_us
from everbell.domain.remembered import topic
from everbell.domain.run import RunKey
from everbell.domain.times import US, duration_text
from everbell.ports.needs import MovedWait, WaitingRun
from everbell.ports.store import DefinitionStore, Store

log = logging.getLogger(__name__)

PAGE = 500
"""How many waiting runs are read or moved at once."""
MISSED_HEARTBEATS = 2
"""It counts as an outage once all nodes have been silent for this many heartbeat intervals."""
TAKEOVER_LEASES = 2
"""After a crash, the runs of the dead nodes may not continue for this many leases."""


async def extend_after_outage(store: Store, settings: NodeSettings, now_us: int) -> None:
    """Give waiting runs back the time in which no node was running. Raises StoreError.

    Call it before the heartbeat that ends an outage: then no node claims a run before this is done.
    Nodes that return at the same moment may each do it; a run still gets at most one whole wait.
    """
    outage = await _outage_until(store, settings, now_us)
    if outage is None:
        return
    # Read all first: a run that was moved would be on a later page again.
    page = await store.waiting_runs(outage.from_us, PAGE)
    pages = [page]
    while len(page) == PAGE:
        page = await store.waiting_runs(outage.from_us, PAGE, page[-1])
        pages.append(page)
    count = 0
    for page in pages:
        count += await _move(store, page, now_us, outage)
    if count:
        downtime = duration_text((now_us - outage.from_us) // US)
        log.info("no node was running for %s; runs that get more time to wait: %d", downtime, count)


async def _outage_until(store: Store, settings: NodeSettings, now_us: int) -> Outage | None:
    """Return the outage that is ending now; None = a scheduler or worker was running just now."""
    servers = [node for node in await store.list_nodes() if not node.is_agent]
    working = [node for node in servers if "scheduler" in node.roles or "worker" in node.roles]
    nodes = [await _as_last_working(store, node) for node in working]
    if not nodes:
        return None
    last = max(nodes, key=lambda node: node.heartbeat_us)
    if now_us - last.heartbeat_us <= MISSED_HEARTBEATS * settings.heartbeat * US:
        return None
    has_crashed = last.state in LIVING  # otherwise it would have left the cluster
    takeover_us = int(TAKEOVER_LEASES * settings.lease * US) if has_crashed else 0
    return Outage(last.heartbeat_us, now_us + takeover_us)


async def note_finishing(store: DefinitionStore, node_id: str, now_us: int) -> None:
    """Record that a node starts no more runs, although its heartbeats continue."""
    await store.remember(topic("finishing", node_id), "", str(now_us).encode(), now_us)


async def _as_last_working(store: DefinitionStore, node: Node) -> Node:
    """Return a node as if it had left when it stopped starting runs; see ``note_finishing``.

    A node that release 1.1 has left in the database has no such time, and is returned unchanged.
    """
    if not node.is_finishing:
        return node
    notes = await store.recall([topic("finishing", node.id)])
    if not notes:
        return node
    _, _, finishing_since_us = notes[0]
    return replace(node, heartbeat_us=int(finishing_since_us), state="left")


async def follow_changes(store: Store, runs: Sequence[WaitingRun], now_us: int) -> int:
    """Apply the current ``wait`` of changed jobs; return for how many runs. Raises StoreError."""
    # ``wait_version`` is the version of the job from which the run's deadline was computed.
    outdated = [run for run in runs if run.wait_version != run.version]
    return await _move(store, outdated, now_us, outage=None)


async def _move(
    store: Store, runs: Sequence[WaitingRun], now_us: int, outage: Outage | None
) -> int:
    """Store the new deadlines of runs, and return how many were stored."""
    if not runs:
        return 0
    runs_by_job: dict[int, list[WaitingRun]] = {}
    for run in runs:
        runs_by_job.setdefault(run.key.job_id, []).append(run)
    moves = []
    for job in await store.get_jobs(sorted(runs_by_job)):
        needs = job.definition.needs
        if needs is None or job.quarantined:
            continue
        job_runs = runs_by_job[job.id]
        is_changed = any(run.wait_version != job.version for run in job_runs)
        versions = await store.job_versions(job.id) if is_changed else []
        needs_by_version = {version.version: version.definition.needs for version in versions}
        for run in job_runs:
            old_needs = needs_by_version.get(run.wait_version) or needs
            deadline_us = _deadline_us(run, _next_slot_us(job, run.key), old_needs, needs, outage)
            due_us = max(deadline_us, now_us, run.key.slot_us)
            moves.append(MovedWait(run=run, due_us=due_us, version=job.version))
    return await store.move_waits(moves) if moves else 0


def _deadline_us(
    run: WaitingRun, next_slot_us: int | None, old: Needs, new: Needs, outage: Outage | None
) -> int:
    """Return a run's deadline after its job's needs have changed, and after an outage."""
    slot_us = run.key.slot_us
    new_wait_us = wait_us(new, slot_us, next_slot_us)
    old_wait_us = wait_us(old, slot_us, next_slot_us)
    deadline_us = run.due_us + new_wait_us - old_wait_us
    if outage is None:
        return deadline_us
    # The run gets the length of the outage back, but at most one whole wait after the outage.
    # Say a slot at 02:00 waits until 03:00. An outage from 02:30 to 05:00 extends that to 05:30. If
    # a second node that returns does the same, the result is cut to 06:00.
    extended_us = deadline_us + outage.to_us - outage.from_us
    latest_us = max(outage.to_us, slot_us) + new_wait_us
    return max(deadline_us, min(extended_us, latest_us))


def _next_slot_us(job: Job, key: RunKey) -> int | None:
    """Return the job's next slot, before which the run must stop waiting.

    None = there is no such limit, as for retries and backfills.
    """
    if not key.is_planned:
        return None
    try:
        schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    except ScheduleError:
        return None
    return None if schedule is None else schedule.next_us(key.slot_us)
