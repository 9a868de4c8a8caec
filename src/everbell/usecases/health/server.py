"""What is known to stop jobs before any of them has failed: this node, roles and machines."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from everbell.core.clones import second_instances
from everbell.core.lookup import all_jobs
from everbell.domain.agents.agents import is_online, node_runs
from everbell.domain.health.server import ServerProblem
from everbell.domain.machines.machines import host_in
from everbell.domain.records import Node
from everbell.domain.times import time_text
from everbell.ports.store import JobFilter
from everbell.usecases.context import Actor, Services
from everbell.usecases.health.late_work import role_problems


async def problems(services: Services, actor: Actor) -> list[ServerProblem]:
    """Return the problems, the worst first. Raises ForbiddenError.

    An actor of one project gets no names of machines or files.
    """
    actor.require("read")
    own = services.own_problems()
    now_us = services.clock.now_us()
    if all(problem.code != "cannot_write" for problem in own):  # else live nodes look dead
        own = [*await role_problems(services.store, now_us), *own]
        own += await second_instances(services.store, now_us)
    if actor.project_id is not None:
        codes = dict.fromkeys(problem.code for problem in own)
        own = [ServerProblem(code, "") for code in codes]
    nodes = await services.store.list_nodes()
    online = [node for node in nodes if is_online(node, now_us)]
    machines = {_machine(node): node for node in sorted(nodes, key=lambda node: node.heartbeat_us)}
    for node in online:
        machines.pop(_machine(node), None)
    offline = {name: node for name, node in machines.items() if not node.drained}
    if not offline or all(node.is_agent for node in online):  # without a node, all look offline
        return own
    needed = await services.recent.get(
        services.clock,
        ("offline", actor.project_ids, *offline),
        lambda _: _needed(services, actor, offline, online),
    )
    if needed is None:  # an answer without these machines would say that all is well
        needed = await _needed(services, actor, offline, online)
    return [*own, *needed]


def _machine(node: Node) -> tuple[str, bool]:
    """Return what stays the same when a node or an agent restarts, beginning with its name."""
    return (node.name if node.is_agent else host_in(node.labels) or node.host), node.is_agent


async def _needed(
    services: Services, actor: Actor, offline: dict[tuple[str, bool], Node], online: Sequence[Node]
) -> list[ServerProblem]:
    """Return the offline machines with jobs that no online machine can run."""
    where = JobFilter(project_ids=actor.project_ids, bound=True, enabled=True, parked=False)
    waits_for: dict[tuple[object, ...], list[tuple[str, bool]]] = {}
    counts = Counter[tuple[str, bool]]()
    async for job in all_jobs(services.store, where):
        definition = job.definition
        project_id = job.project_id
        if definition.on_each or (definition.is_one_time and job.next_slot_us is None):
            continue
        group = (definition.run_on, project_id, type(definition.action), type(definition.check))
        if group not in waits_for:
            can_run = any(node_runs(node, definition, project_id) for node in online)
            able = (key for key, node in offline.items() if node_runs(node, definition, project_id))
            waits_for[group] = [] if can_run else list(able)
        counts.update(waits_for[group])
    return [
        ServerProblem(
            "offline",
            machine[0] if actor.project_id is None else "",
            f"{count:,} {'job needs' if count == 1 else 'jobs need'} it; it was last seen at"
            f" {time_text(offline[machine].heartbeat_us)}",
        )
        for machine, count in counts.most_common()
    ]
