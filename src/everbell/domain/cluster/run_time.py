"""The time by which nodes start runs and end holds, which is called the *run time*.

It is normally the time that every clock shows. But suppose that the database says 10:10, and the
only node runs by 10:00. A hold "for five minutes" must then end at 10:05. If a second node runs by
10:10, that node ends the hold first, so it must end at 10:15. A wait therefore counts from the
latest time of the nodes that can end it.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from everbell.domain.cluster.node import LIVING, Node
from everbell.domain.machines.machines import matches
from everbell.domain.times import DAY_US, US

HARMLESS_US = US
"""A smaller difference is ignored, because heartbeats don't show a time more exactly."""
UNSET_US = DAY_US
"""A clock that is further behind the database's was never set, as on a machine that boots in 1970.
It will jump forward, which would end every wait that was counted from its time."""


class NodeTime(NamedTuple):
    """A live node, and how far (us) its time is ahead of the database's; negative = behind."""

    roles: Sequence[str]
    labels: Sequence[str]
    ahead_us: int


def node_times(nodes: Iterable[Node], database_us: int, *, has_clock: bool) -> list[NodeTime]:
    """Return the times of the live nodes, which were read at ``database_us``.

    Without ``has_clock``, the database has no clock of its own, and the reader's stands for it.
    """
    times = []
    for node in nodes:
        heartbeat_clock_us = _heartbeat_clock_us(node, database_us)
        is_live = node.state in LIVING and node.lease_until_us >= heartbeat_clock_us
        # A starting node doesn't know its time before it has compared the clocks.
        is_starting = has_clock and node.clock_offset_s is None
        if is_live and not is_starting and not node.is_agent:
            ahead_us = heartbeat_clock_us - _lag_us(node) - database_us
            times.append(NodeTime(node.roles, node.labels, ahead_us))
    return times


def _heartbeat_clock_us(node: Node, database_us: int) -> int:
    """Return the present by the clock that dates a node's heartbeats.

    That is the database's, or the machine's if NTP confirms it.
    """
    machine_us = database_us - _offset_us(node)
    nearest_us = min(database_us, machine_us, key=lambda at_us: abs(at_us - node.heartbeat_us))
    return max(nearest_us, node.heartbeat_us)


def _lag_us(node: Node) -> int:
    """Return how far a node runs behind the time of its heartbeats."""
    if not node.certain_us:
        return 0
    # After a long outage, ``certain_us`` is also early, but only until the clock is confirmed.
    return max(0, min(node.heartbeat_us - node.certain_us, _offset_us(node)))


def _offset_us(node: Node) -> int:
    return round((node.clock_offset_s or 0.0) * US)


def shift_to_run_time_us(times: Sequence[NodeTime], run_on: str, own_ahead_us: int) -> int:
    """Return what to add (us) to a clock that is ``own_ahead_us`` ahead of the database's.

    The result is the run time of a job with this ``run_on``; "" also stands for holds.
    """
    working = [time for time in times if "worker" in time.roles or "scheduler" in time.roles]
    matching = [time for time in working if matches(run_on, time.labels)]
    # If no node matches, the job is for an agent, which can reach any node.
    ahead_us = max((time.ahead_us for time in matching or times), default=own_ahead_us)
    if ahead_us < -UNSET_US:
        ahead_us = 0
    shift_us = ahead_us - own_ahead_us
    return shift_us if abs(shift_us) > HARMLESS_US else 0
