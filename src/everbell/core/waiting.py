"""Finds out what a due run waits for now, which the ledger doesn't show.

Lingering work still runs although its run has ended, such as a thread past its timeout.
"""

from __future__ import annotations

from everbell.domain.agents.agents import can_run, is_online
from everbell.domain.job import Job
from everbell.domain.runs.lanes import lane_of
from everbell.domain.runs.waiting import Wait
from everbell.ports.store import Store


async def full_limit(store: Store, job: Job, now_us: int, node_id: str = "") -> Wait | None:
    """Return the limit that keeps a job's runs from starting on a machine; None = none is known.

    ``node_id``: the machine that has claimed the run; "" = any that can run the job.
    """
    blocked_lanes = await store.blocked_lanes(lane_of(job.project_id, job.definition))
    if not blocked_lanes and not job.definition.run_on:  # agents only run bound jobs
        return None
    machines = {
        node.id: node
        for node in await store.current_nodes()
        if is_online(node, now_us) and can_run(node, job.definition, job.project_id)
        if node.id == node_id or (not node_id and node.state != "draining")
    }
    for blocked in blocked_lanes:
        if blocked.node in machines:
            return blocked.wait
    # An agent reports its workers with each sync, and has no other limit.
    agents = [node for node in machines.values() if node.is_agent]
    if agents and all(agent.running >= agent.workers for agent in agents):
        return Wait.WORKERS
    return None


async def has_full_shared_limit(store: Store, job: Job) -> bool:
    """Return whether a limit that a job shares with others has no room for another run."""
    names = job.definition.limits
    limits = await store.list_limits((job.project_id,)) if names else []
    return any(limit.name in names and limit.active >= limit.most for limit in limits)


async def lingering_text(store: Store, job: Job) -> str:
    """Return which lingering work keeps a job's runs from starting; "" = none does."""
    for work in await store.list_lingering() if job.definition.active_limit is not None else ():
        if work.key.job_id == job.id:
            return f"waiting, because {work.text}"
    return ""


async def wait_text(store: Store, job: Job, now_us: int) -> str:
    """Return which lingering work or full limit keeps a job's runs from starting; "" = none."""
    if text := await lingering_text(store, job):
        return text
    wait = await full_limit(store, job, now_us)
    return "" if wait is None else wait.waiting_text
