"""Moves the deadline of runs that wait for the jobs in their ``needs``.

The deadline moves after an outage, and when a job's ``wait`` changes. It is stored as the run's
``due_us``.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from msgspec.structs import replace

from everbell.config.schema import NodeSettings
from everbell.domain.errors import ScheduleError
from everbell.domain.job import US, Job, compile_schedule
from everbell.domain.ledger.outage import Outage
from everbell.domain.pipelines.needs import wait_us
from everbell.domain.records import LIVING, Node
from everbell.domain.remembered import topic
from everbell.domain.run import RunKey
from everbell.domain.times import duration_text
from everbell.ports.needs import MovedWait, WaitingRun
from everbell.ports.store import Store

log = logging.getLogger(__name__)

PAGE = 500
MISSED_HEARTBEATS = 2
"""If no node has sent this many heartbeats in a row, none was running."""
TAKEOVER_LEASES = 2
"""After a crash, the runs of the dead nodes may not continue for this many leases."""


async def extend_after_outage(store: Store, settings: NodeSettings, now_us: int) -> None:
    """Give waiting runs back the time in which no node was running. Raises StoreError.

    Call it before the heartbeat that ends an outage: then no node claims a run before this is done.
    Nodes that return at the same moment may each do it; a run still gets at most one whole wait.
    """
    nodes = [node for node in await store.list_nodes() if not node.is_agent]
    working = (node for node in nodes if {"scheduler", "worker"}.intersection(node.roles))
    ended = [await _as_last_working(store, node) for node in working]
    last = max(ended, key=lambda node: node.heartbeat_us, default=None)
    if last is None or now_us - last.heartbeat_us <= MISSED_HEARTBEATS * settings.heartbeat * US:
        return
    takeover_us = int(TAKEOVER_LEASES * settings.lease * US) if last.state in LIVING else 0
    outage = Outage(last.heartbeat_us, now_us + takeover_us)
    # Read all first: a run that was moved would be on a later page again.
    pages = [await store.waiting_runs(outage.from_us, PAGE)]
    while len(pages[-1]) == PAGE:
        pages.append(await store.waiting_runs(outage.from_us, PAGE, pages[-1][-1]))
    if count := sum([await _move(store, page, now_us, outage) for page in pages]):
        downtime = duration_text((now_us - outage.from_us) // US)
        log.info("no node was running for %s; runs that get more time to wait: %d", downtime, count)


async def note_finishing(store: Store, node_id: str, now_us: int) -> None:
    """Record that a node starts no more runs, although its heartbeats continue."""
    await store.remember(topic("finishing", node_id), "", str(now_us).encode(), now_us)


async def _as_last_working(store: Store, node: Node) -> Node:
    """Return a node as if it had left when it stopped starting runs; see ``note_finishing``.

    A node that release 1.1 has left in the database has no such time, and is returned unchanged.
    """
    notes = await store.recall([topic("finishing", node.id)]) if node.is_finishing else []
    return replace(node, heartbeat_us=int(notes[0][2]), state="left") if notes else node


async def follow_changes(store: Store, runs: Sequence[WaitingRun], now_us: int) -> int:
    """Apply the current ``wait`` of changed jobs; return for how many runs. Raises StoreError."""
    return await _move(
        store, [run for run in runs if run.wait_version != run.version], now_us, None
    )


async def _move(
    store: Store, runs: Sequence[WaitingRun], now_us: int, outage: Outage | None
) -> int:
    runs_by_job: dict[int, list[WaitingRun]] = {}
    for run in runs:
        runs_by_job.setdefault(run.key.job_id, []).append(run)
    moves = []
    for job in await store.get_jobs(sorted(runs_by_job)) if runs_by_job else ():
        if (needs := job.definition.needs) is None or job.quarantined:
            continue
        is_changed = any(run.wait_version != job.version for run in runs_by_job[job.id])
        versions = await store.job_versions(job.id) if is_changed else []
        needs_by_version = {
            job_version.version: job_version.definition.needs for job_version in versions
        }
        for run in runs_by_job[job.id]:
            slot_us = run.key.slot_us
            next_us = _next_slot_us(job, run.key)
            full_wait_us = wait_us(needs, slot_us, next_us)
            previous_wait_us = wait_us(
                needs_by_version.get(run.wait_version) or needs, slot_us, next_us
            )
            end_us = run.due_us + full_wait_us - previous_wait_us
            if outage is not None:
                restarted_end_us = max(outage.to_us, slot_us) + full_wait_us
                end_us = max(end_us, min(end_us + outage.to_us - outage.from_us, restarted_end_us))
            due_us = max(end_us, now_us, slot_us)
            moves.append(MovedWait(run=run, due_us=due_us, version=job.version))
    return await store.move_waits(moves) if moves else 0


def _next_slot_us(job: Job, key: RunKey) -> int | None:
    """Return the slot that limits the wait of a run; retries and backfills have none."""
    if key.trigger_id:
        return None
    try:
        schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    except ScheduleError:
        return None
    return None if schedule is None else schedule.next_us(key.slot_us)
