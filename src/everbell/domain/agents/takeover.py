"""Decides what happens to the runs of an agent that is out of contact. Pure.

An *agent* runs commands for the server on another machine. If it goes silent, its command may still
be running, or may have succeeded. So the run stays with the agent until it is cancelled, the
agent's process is known to have ended, or another machine can repeat it at once.

A run that must not be repeated (``at_most_once``) can't move. But while it waits, it counts as
running, so an hourly job with ``--overlap skip`` would skip every later slot. After ten minutes
of silence, such a run is therefore given up shortly before the next slot, if another machine can
run that slot.
"""

from collections import Counter
from collections.abc import Sequence

from everbell.domain.agents.agents import can_run, is_online, latest_sessions
from everbell.domain.cluster.node import Node
from everbell.domain.job import Job
from everbell.domain.times import US

MAY_STILL_RUN = "there was no contact with its agent, so the command may still be running there"
END_UNKNOWN = "its agent was out of contact, so the command may have continued, or finished, there"
PATIENCE_US = 600 * US
"""A run that must not be repeated waits through this much silence, even if it blocks slots."""
AHEAD_US = 120 * US
"""How long before the next slot such a run is given up."""


def holds_up_next_slot(job: Job, silent: Node, now_us: int) -> bool:
    """Return whether an agent has been silent for long, and its run would block the next slot."""
    # The run blocks a slot only through a limit on the job's simultaneous runs, or a shared limit.
    can_block = job.definition.active_limit is not None or bool(job.definition.limits)
    is_near = job.next_slot_us is not None and job.next_slot_us <= now_us + AHEAD_US
    return can_block and is_near and now_us - silent.heartbeat_us >= PATIENCE_US


def awaited_sessions(nodes: Sequence[Node]) -> dict[str, Node]:
    """Return the sessions that may come back with their runs, by id.

    A *session* is the row for one start of an agent. Only an agent's latest session can reconnect,
    and not after it has ``left``.
    """
    sessions = latest_sessions(nodes).values()
    return {session.id: session for session in sessions if session.state != "left"}


class Substitutes:
    """The nodes and agents that can repeat the runs of silent agents now.

    ``lease_us`` is the setting ``agents.lease``: how long an agent stays online after a request.
    """

    def __init__(self, nodes: Sequence[Node], now_us: int, lease_us: int) -> None:
        self._lease_us = lease_us
        self._taken = Counter[str]()
        """How many workers ``reserve`` has promised, by the id of their machine."""
        # If a proxy fails, all agents behind it go silent. The first one to return must not take
        # the runs of the others, which are about to return too. So a machine counts only after a
        # whole lease in contact; an agent's ``started_us`` is reset by each break in contact.
        # The difference is negative if the clock was set back, which doesn't exclude the machine.
        self._steady = [
            node
            for node in nodes
            if is_online(node, now_us) and node.state == "up"
            if not 0 <= node.heartbeat_us - node.started_us < lease_us
        ]

    def reserve(self, job: Job, silent: Node) -> bool:
        """Reserve a worker for a run of the agent ``silent``; return False if none is free."""
        for node in self._steady:
            # A machine that was cut off together with ``silent`` looks online until its own lease
            # ends, a few seconds later. So it must have been heard at least half a lease into the
            # silence.
            was_heard = node.heartbeat_us >= silent.lease_until_us - self._lease_us // 2
            is_free = node.running + self._taken[node.id] < node.workers
            if was_heard and is_free and can_run(node, job.definition, job.project_id):
                self._taken[node.id] += 1
                return True
        return False
