"""Explains why no machine runs a job that is bound to machines. Pure.

A job with ``--run-on role=db`` waits while no node or agent with that label can take it. Warnings,
alerts and ``everbell doctor`` then give a reason, such as "no running node has the label
`role=db`". The health checks also ask here whether a job only waits because of a drain.

``nodes`` has one row for each start of a node or an agent, so a name can have several rows.
"""

from collections.abc import Iterable, Sequence

from everbell.domain.agents.agents import (
    can_run,
    is_online,
    latest_sessions,
    node_runs,
    unsupported_kind,
)
from everbell.domain.cluster.formats import new_for_agent
from everbell.domain.cluster.lost_machines import unreplaced
from everbell.domain.cluster.node import Node
from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition
from everbell.domain.machines.machines import CONTAINERS, label_wanted, matches
from everbell.domain.messages import At, Message, Text


def no_machine_texts(
    jobs: Iterable[Definition], nodes: Sequence[Node], now_us: int, project_id: int | None
) -> dict[str, Text]:
    """Return a reason for each bound job that no machine can run, by the job's name.

    The result is empty if no node is running, or there are no workers and agents at all.
    """
    online = [node for node in nodes if is_online(node, now_us)]
    workers = [node for node in online if "worker" in node.roles]
    agents = list(latest_sessions(nodes).values())
    if not online or not (workers or agents):
        return {}

    # A drained node still counts here, so its jobs get no reason. ``_text`` explains only the state
    # of agents, including that they are drained.
    working = [node for node in workers if not (node.is_agent and node.drained)]
    texts = {}
    for job in jobs:
        if job.run_on and not any(can_run(node, job, project_id) for node in working):
            texts[job.name] = _text(job, agents, now_us, project_id)
    return texts


def _text(job: Definition, agents: list[Node], now_us: int, project: int | None) -> Text:
    """Return why no machine runs a job, by narrowing down the agents until none is left.

    The text names no machine, because a user who is limited to one project may not see their names.
    """
    label = f"the label `{label_wanted(job.run_on) or job.run_on}`"
    matching = [agent for agent in agents if matches(job.run_on, agent.labels)]
    if not matching:
        advice = "; set containers.socket on one" if job.run_on.endswith(CONTAINERS) else ""
        return f"no running node has {label}{advice}"
    if kind := unsupported_kind(job):
        return f"no running node has {label}, and agents can't run {kind} jobs"
    able = [agent for agent in matching if node_runs(agent, job, project)]
    if not able:
        return f"the agents with {label} only run jobs of other projects"
    subject = "the agent" if len(able) == 1 else "every agent"
    if part := new_for_agent(job, max(agent.format for agent in able)):
        return (
            f"{subject} with {label} runs an older version, which doesn't know {part}: upgrade it"
        )
    if any(is_online(agent, now_us) for agent in able):
        state = "drained" if len(able) == 1 else "drained or offline"
        return f"{subject} with {label} is {state}"
    since = At(max(agent.heartbeat_us for agent in able))
    return Message(t"{subject} with {label} has been offline since {since}")


def count_live_machines(job: Job, nodes: Sequence[Node], now_us: int) -> int:
    """Return how many nodes and agents are online, aren't drained, and could run a job."""
    workers = [node for node in nodes if is_online(node, now_us) and "worker" in node.roles]
    working = [node for node in workers if not (node.drained or node.is_finishing)]
    return sum(can_run(node, job.definition, job.project_id) for node in working)


def is_drained(job: Job, nodes: Sequence[Node], now_us: int) -> bool:
    """Return whether a person has drained every machine that could run a job.

    A node that was stopped no longer counts. One that has crashed counts until it is replaced.
    """
    if not any(node.drained for node in nodes):  # the usual answer, for each of thousands of jobs
        return False
    machines = [
        node for node in nodes if not node.is_agent and (node.drained or is_online(node, now_us))
    ]
    machines += latest_sessions(nodes).values()
    able = [machine for machine in machines if node_runs(machine, job.definition, job.project_id)]
    are_all_drained = bool(able) and all(machine.drained for machine in able)
    return are_all_drained and not _has_lost_node(job, nodes, now_us)


def _has_lost_node(job: Job, nodes: Sequence[Node], now_us: int) -> bool:
    """Return whether a node that could run a job has crashed, and no such node has replaced it."""
    # Judge all rows of a name by its latest labels. A node that has crashed, and has returned
    # without the job's label, is no longer one of the job's machines.
    latest = {node.name: node for node in sorted(nodes, key=lambda node: node.heartbeat_us)}
    able = [node for node in nodes if node_runs(latest[node.name], job.definition, job.project_id)]

    # A node has crashed if it is offline, although it hasn't left and wasn't being restarted.
    staying = [node for node in able if node.state != "left" and not node.is_finishing]
    crashed_ids = {node.id for node in staying if not is_online(node, now_us)}

    # A node may be drained and stopped for maintenance, and start again after another has crashed.
    # That new row would look like a replacement, so count only the first row of a drained node.
    first = {node.name: node for node in sorted(able, key=lambda node: -node.started_us)}
    counted = [node for node in able if not node.drained or node is first[node.name]]
    return bool(unreplaced(counted, crashed_ids))
