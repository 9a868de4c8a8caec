"""Decides what happens to the runs of an agent that is out of contact. Pure.

Silence proves nothing: the command may be running, or may have succeeded. So a run stays with its
agent until it is cancelled, the agent's process is known to have ended, or another machine can
repeat it at once. A run that must not be repeated stays until it would cost its job a slot.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from everbell.domain.agents.agents import can_run, is_online, latest_sessions
from everbell.domain.job import US, Job
from everbell.domain.records import Node

MAY_STILL_RUN = "there was no contact with its agent, so the command may still be running there"
END_UNKNOWN = "its agent was out of contact, so the command may have continued, or finished, there"
PATIENCE_US = 600 * US
"""For this long, a run that must not be repeated waits even if later slots are skipped for it."""
AHEAD_US = 120 * US
"""How long before the next slot such a run is given up."""


def holds_up_next_slot(job: Job, silent: Node, now_us: int) -> bool:
    """Return whether an agent has been silent for long, and its run would block the next slot."""
    can_block = job.definition.active_limit is not None or bool(job.definition.limits)
    is_near = job.next_slot_us is not None and job.next_slot_us <= now_us + AHEAD_US
    return can_block and is_near and now_us - silent.heartbeat_us >= PATIENCE_US


def awaited_sessions(nodes: Sequence[Node]) -> dict[str, Node]:
    """Return the sessions that may come back with their runs, by id."""
    sessions = latest_sessions(nodes).values()
    return {session.id: session for session in sessions if session.state != "left"}


class Substitutes:
    """The machines that can repeat the runs of silent agents now. ``lease_us``: that of agents."""

    def __init__(self, nodes: Sequence[Node], now_us: int, lease_us: int) -> None:
        self._lease_us = lease_us
        self._taken = Counter[str]()
        # After an outage of a proxy, the agent that returns first must not take the others' runs.
        self._steady = [
            node
            for node in nodes
            if is_online(node, now_us) and node.state == "up"
            if not 0 <= node.heartbeat_us - node.started_us < lease_us
        ]

    def reserve(self, job: Job, silent: Node) -> bool:
        """Reserve a free worker on a machine that was in contact while ``silent`` wasn't."""
        for node in self._steady:
            was_heard = node.heartbeat_us >= silent.lease_until_us - self._lease_us // 2
            is_free = node.running + self._taken[node.id] < node.workers
            if was_heard and is_free and can_run(node, job.definition, job.project_id):
                self._taken[node.id] += 1
                return True
        return False
