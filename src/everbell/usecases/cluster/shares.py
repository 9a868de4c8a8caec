"""Which jobs each node has, and its share of the CPU and memory that all jobs use.

Jobs are assigned to nodes in fixed groups, the *shards*. For each shard, the database has its
*load* (seconds of work per hour) and its *uses* (CPU and memory).
"""

from collections.abc import Mapping, Sequence, Set

from everbell.domain.cluster.placement import shard_of
from everbell.domain.cluster.resources import NO_USES
from everbell.domain.job import Job
from everbell.domain.record import Record
from everbell.ports.store import JobFilter, Page
from everbell.usecases.cluster.nodes import NodeStatus
from everbell.usecases.context import Actor, Services
from everbell.usecases.jobs import jobs

READ_JOBS = 200
"""No index leads from a node to its jobs, so only this many of the oldest jobs are read."""
NAMED_JOBS = 6


class NodeShare(Record, frozen=True):
    """Some scheduled jobs of a node, and its fractions of what the jobs of all nodes use.

    ``more_jobs`` counts its other jobs; None = there are too many jobs to count them.
    ``cpu`` and ``memory`` are None if no job of the node was measured.
    """

    jobs: tuple[Job, ...]
    more_jobs: int | None
    cpu: float | None
    memory: float | None


async def of_nodes(
    services: Services, actor: Actor, members: Sequence[NodeStatus]
) -> dict[str, NodeShare]:
    """Return the share of each member by its id, with the heaviest jobs first.

    An actor of one project gets only its own jobs, and no fractions. Raises ForbiddenError.
    """
    where = JobFilter(enabled=True, without_alerts=True)
    sample, total = await jobs.list_all(services, actor, where, Page(limit=READ_JOBS))
    # Leave out jobs whose shard says nothing about where they run. Without a next slot, a job runs
    # only on request, on any node. With `run_on`, it runs on the machines with that label.
    placed = [job for job in sample if job.next_slot_us is not None and not job.definition.run_on]
    uses = NO_USES
    if actor.project_id is None:  # the figures of a shard include the jobs of all projects
        uses = await services.store.shard_uses()
        loads = await services.store.shard_loads()
        placed.sort(key=lambda job: -loads.get(shard_of(job.id), 0.0))
    owners = (await services.store.get_assignment()).owners
    shares = {}
    for member in members:
        # A member may consist of several processes, each of which owns shards.
        shards = {shard for shard, owner in enumerate(owners) if owner in member.process_ids}
        own_jobs = [job for job in placed if shard_of(job.id) in shards]
        is_counted = total == len(sample) or not shards
        shares[member.node.id] = NodeShare(
            jobs=tuple(own_jobs[:NAMED_JOBS]),
            more_jobs=len(own_jobs[NAMED_JOBS:]) if is_counted else None,
            cpu=_fraction(uses.cpu, shards),
            memory=_fraction(uses.memory, shards),
        )
    return shares


def _fraction(amounts: Mapping[int, float], shards: Set[int]) -> float | None:
    own_amount = sum(amounts.get(shard, 0.0) for shard in shards)
    return own_amount / sum(amounts.values()) if own_amount else None
