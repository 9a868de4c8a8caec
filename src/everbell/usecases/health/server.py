"""Finds the problems of the server itself, which the overview and ``everbell status`` show first.

Examples are a full disk, a cluster without a scheduler, or an offline machine that jobs need. They
can be known before any job has failed.
"""

from collections import Counter
from collections.abc import Sequence

from everbell.core.clones import second_instances
from everbell.core.lookup import all_jobs
from everbell.domain.agents.agents import is_online, node_runs
from everbell.domain.cluster.drains import stops_runs
from everbell.domain.cluster.node import Node
from everbell.domain.health.server import ServerProblem
from everbell.domain.machines.machines import host_in
from everbell.domain.messages import At, Message
from everbell.domain.record import Record
from everbell.ports.store import JobFilter
from everbell.usecases.context import Actor, Services
from everbell.usecases.health import lost_machines
from everbell.usecases.health.late_work import role_problems
from everbell.usecases.health.two_primaries import primary_problems


class _Machine(Record, frozen=True):
    """What stays the same when a node or an agent restarts."""

    name: str
    is_agent: bool


async def problems(services: Services, actor: Actor) -> list[ServerProblem]:
    """Return the problems, the worst first. Raises ForbiddenError.

    An actor of one project gets no names of machines or files.
    """
    actor.require("read")
    node_problems = services.own_problems()
    now_us = services.clock.now_us()

    # If this node can't write to the database, the heartbeats there may be stale, and live nodes
    # would look dead. Otherwise add the cluster's problems: several PostgreSQL servers that accept
    # writes, missing roles, lost machines, and agents that connect twice, as from a cloned machine.
    if all(problem.code != "cannot_write" for problem in node_problems):
        node_problems = [
            *primary_problems(services.primaries),
            *await role_problems(services.store, now_us),
            *await lost_machines.of_cluster(services, actor),
            *node_problems,
        ]
        node_problems += await second_instances(services.store, now_us)
    if actor.project_id is not None:
        codes = dict.fromkeys(problem.code for problem in node_problems)
        node_problems = [ServerProblem(code, "") for code in codes]

    nodes = await services.store.list_nodes()
    online = [node for node in nodes if is_online(node, now_us)]
    if stops_runs(online):
        detail = "jobs miss their runs until you resume a drained node or start another"
        node_problems = [*node_problems, ServerProblem("drained", "", detail)]
    # Each start of a node or agent has its own row, so take the latest one of each machine. The
    # machine is offline if none of its rows is online. That is fine if a person drained it.
    machines = {_machine(node): node for node in sorted(nodes, key=lambda node: node.heartbeat_us)}
    for node in online:
        machines.pop(_machine(node), None)
    offline = {machine: node for machine, node in machines.items() if not node.drained}
    # Agents connect through nodes. So if no node is online, all machines look offline.
    if not offline or all(node.is_agent for node in online):
        return node_problems

    # `_needed` reads all jobs that are bound to machines, so callers share its result in a cache.
    # The key names the offline machines, so that a change among them gets a new result.
    offline_problems = await services.recent.get(
        services.clock,
        ("offline", actor.project_ids, *offline),
        lambda _: _needed(services, actor, offline, online),
    )
    # None = the first result isn't ready. Compute it here, or we would answer that all is well.
    if offline_problems is None:
        offline_problems = await _needed(services, actor, offline, online)
    return [*node_problems, *offline_problems]


def _machine(node: Node) -> _Machine:
    if node.is_agent:
        return _Machine(node.name, is_agent=True)
    return _Machine(host_in(node.labels) or node.host, is_agent=False)


async def _needed(
    services: Services, actor: Actor, offline: dict[_Machine, Node], online: Sequence[Node]
) -> list[ServerProblem]:
    """Return the offline machines with jobs that no online machine can run."""
    where = JobFilter(project_ids=actor.project_ids, bound=True, enabled=True, parked=False)
    # Jobs with the same `group` can run on the same machines, so decide once for each group.
    waits_for: dict[tuple[object, ...], list[_Machine]] = {}
    counts = Counter[_Machine]()
    async for job in all_jobs(services.store, where):
        definition = job.definition
        project_id = job.project_id
        if definition.on_each or (definition.is_one_time and job.next_slot_us is None):
            continue
        group = (definition.run_on, project_id, type(definition.action), type(definition.check))
        if group not in waits_for:
            if any(node_runs(node, definition, project_id) for node in online):
                waits_for[group] = []
            else:
                waits_for[group] = [
                    machine
                    for machine, node in offline.items()
                    if node_runs(node, definition, project_id)
                ]
        counts.update(waits_for[group])

    offline_problems = []
    for machine, count in counts.most_common():
        name = machine.name if actor.project_id is None else ""
        jobs_need = "job needs" if count == 1 else "jobs need"
        last_seen = At(offline[machine].heartbeat_us)
        detail = Message(t"{count:,} {jobs_need} it; it was last seen at {last_seen}")
        offline_problems.append(ServerProblem("offline", name, detail))
    return offline_problems
