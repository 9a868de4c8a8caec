"""Explains why no machine runs a job that is bound to machines. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from everbell.domain.agents.agents import (
    can_run,
    is_online,
    latest_sessions,
    node_runs,
    unsupported_kind,
)
from everbell.domain.cluster.formats import new_for_agent
from everbell.domain.job import Definition, Job
from everbell.domain.machines.machines import CONTAINERS, label_wanted, matches
from everbell.domain.records import Node
from everbell.domain.times import time_text


def no_machine_texts(
    jobs: Iterable[Definition], nodes: Sequence[Node], now_us: int, project_id: int | None
) -> dict[str, str]:
    """Return the reasons by the names of such jobs; nothing if no node is running."""
    living = [it for it in nodes if is_online(it, now_us) and "worker" in it.roles]
    agents = list(latest_sessions(nodes).values())
    if not living and not (agents and any(is_online(it, now_us) for it in nodes)):
        return {}
    working = [it for it in living if not (it.is_agent and it.drained)]
    return {
        job.name: _text(job, agents, now_us, project_id)
        for job in jobs
        if job.run_on and not any(can_run(it, job, project_id) for it in working)
    }


def _text(job: Definition, agents: list[Node], now_us: int, project: int | None) -> str:
    """Return why no machine runs a job. It names none: the keys of a project don't see them."""
    label = f"the label `{label_wanted(job.run_on) or job.run_on}`"
    matching = [it for it in agents if matches(job.run_on, it.labels)]
    if not matching:
        how = "; set containers.socket on one" if job.run_on.endswith(CONTAINERS) else ""
        return f"no running node has {label}{how}"
    if kind := unsupported_kind(job):
        return f"no running node has {label}, and agents can't run {kind} jobs"
    if not (own := [it for it in matching if node_runs(it, job, project)]):
        return f"the agents with {label} only run jobs of other projects"
    who = "the agent" if len(own) == 1 else "every agent"
    if part := new_for_agent(job, max(it.format for it in own)):
        return f"{who} with {label} runs an older version, which doesn't know {part}: upgrade it"
    if any(is_online(it, now_us) for it in own):
        return f"{who} with {label} is drained{'' if len(own) == 1 else ' or offline'}"
    since = time_text(max(it.heartbeat_us for it in own))
    return f"{who} with {label} has been offline since {since}"


def is_drained(job: Job, nodes: Sequence[Node], now_us: int) -> bool:
    """Return whether a person has drained every machine that could run a job."""
    own = (it for it in nodes if not it.is_agent and (it.drained or is_online(it, now_us)))
    able = [
        it
        for it in (*own, *latest_sessions(nodes).values())
        if node_runs(it, job.definition, job.project_id)
    ]
    return bool(able) and all(it.drained for it in able)
