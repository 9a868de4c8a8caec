"""Finds out what a due run waits for now, which the ledger doesn't show.

``why`` and health checks use this to explain a run that hasn't started, and nodes to check a retry
before they start it. There are three causes:

- A limit of a machine is full, such as its workers. A lane is the runs of a project that call the
  same thing, and each node stores which of its lanes such a limit blocks.
- A shared limit is full. That is a named limit of a project, which jobs list in ``limits``.
- The job has lingering work, which still runs although its run has ended, such as a thread past its
  timeout.

All functions raise StoreError.
"""

from everbell.domain.agents.agents import can_run, is_online
from everbell.domain.job import Job
from everbell.domain.projects.project import Limit
from everbell.domain.run import Run
from everbell.domain.runs.lanes import lane_of
from everbell.domain.runs.run_rules import is_refused
from everbell.domain.runs.waiting import Wait
from everbell.ports.store import DefinitionStore, RunFilter, Store
from everbell.ports.waiting import WaitingStore


async def full_limit(store: Store, job: Job, now_us: int, node_id: str = "") -> Wait | None:
    """Return the limit that keeps a job's runs from starting on a machine; None = none is known.

    ``node_id``: the machine that has claimed the run; "" = any that can run the job.
    """
    blocked_lanes = await store.blocked_lanes(lane_of(job.project_id, job.definition))
    # Without a blocked lane, only busy agents can be the cause, and they only run jobs with a
    # `run_on`.
    if not blocked_lanes and not job.definition.run_on:
        return None
    machines = {}
    for node in await store.current_nodes():
        is_candidate = node.id == node_id if node_id else node.state != "draining"
        if (
            is_candidate
            and is_online(node, now_us)
            and can_run(node, job.definition, job.project_id)
        ):
            machines[node.id] = node
    for blocked in blocked_lanes:
        if blocked.node in machines:
            return blocked.wait
    # An agent reports its workers with each sync, and has no other limit.
    agents = [node for node in machines.values() if node.is_agent]
    if agents and all(agent.running >= agent.workers for agent in agents):
        return Wait.WORKERS
    return None


async def has_full_shared_limit(store: DefinitionStore, job: Job, run: Run) -> bool:
    """Return whether a limit that a job shares with others has no capacity for a queued run."""
    limits = await _shared_limits(store, job)
    # A run that waits for its retry keeps its permit, so the limit counts it already.
    own_permits = 1 if run.attempt > 1 and not is_refused(run) else 0
    return any(limit.active - own_permits >= limit.most for limit in limits)


async def must_queue_again(store: Store, retry: Run, job: Job) -> bool:
    """Return whether a claimed retry has to go through the queue, now that it is due.

    A run keeps its *permit*, its place under a limit, while it waits for a retry. But its job or a
    shared limit can have more runs with a permit than it allows, as after the limit was lowered, or
    a hold has paused one of them. Another of these runs may then have started since the claim.
    """
    if (retry.claimed_us or 0) >= retry.due_us:
        return False  # it was claimed when it was due, so it has counted as running since then
    active_limit = job.definition.active_limit
    if active_limit is not None:
        with_permit = RunFilter(job_id=job.id, future=None).only_with_permit()
        if len(await store.list_runs(with_permit, active_limit + 1)) > active_limit:
            return True
    return any(limit.active > limit.most for limit in await _shared_limits(store, job))


async def _shared_limits(store: DefinitionStore, job: Job) -> list[Limit]:
    names = job.definition.limits
    limits = await store.list_limits((job.project_id,)) if names else []
    return [limit for limit in limits if limit.name in names]


async def lingering_text(store: WaitingStore, job: Job) -> str:
    """Return which lingering work keeps a job's runs from starting; "" = none does."""
    if job.definition.active_limit is None:  # any number of its runs may be active
        return ""
    for work in await store.list_lingering():
        if work.key.job_id == job.id:
            return f"waiting, because {work.text}"
    return ""


async def wait_text(store: Store, job: Job, now_us: int) -> str:
    """Return which lingering work or machine's limit keeps a job's runs waiting; "" = none.

    Shared limits are left out: the health rule, which receives this text, names those itself.
    """
    text = await lingering_text(store, job)
    if text:
        return text
    wait = await full_limit(store, job, now_us)
    return "" if wait is None else wait.waiting_text
