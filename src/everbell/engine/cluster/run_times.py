"""What a node knows of the *run time*, from which waits count (``domain/cluster/run_time.py``)."""

from collections.abc import Sequence

from everbell.domain.cluster.node import Node
from everbell.domain.cluster.run_time import NodeTime, node_times, shift_to_run_time_us
from everbell.domain.times import MINUTE_US
from everbell.engine.base.node_clock import NodeClock

UNATTENDED_SHIFT_MAX_US = 15 * MINUTE_US
"""If a clock that is further ahead turns out to be the wrong one, a run would be that late, and no
person has seen its time. Without the shift, it is at most early by its own wait."""


class RunTimes:
    """The times of the other nodes at their last heartbeats, and the present one of this node."""

    def __init__(self, clock: NodeClock, roles: Sequence[str], labels: Sequence[str]) -> None:
        self._clock = clock
        self._roles = roles
        self._labels = labels
        self._others: list[NodeTime] = []

    def on_nodes_seen(self, nodes: Sequence[Node], own_id: str) -> None:
        """Note the times of the other nodes."""
        others = (node for node in nodes if node.id != own_id)
        database_us = self._clock.now_us() - self._clock.ahead_us()
        self._others = node_times(others, database_us, has_clock=self._clock.offset_s is not None)

    def shift_us(self, run_on: str) -> int:
        """Return what to add (us) to the wait of a follower or a retry with this ``run_on``."""
        shift_us = self._whole_shift_us(run_on)
        return shift_us if shift_us <= UNATTENDED_SHIFT_MAX_US else 0

    def _whole_shift_us(self, run_on: str) -> int:
        """Return the run time of a job with this ``run_on``, minus this node's time (us)."""
        ahead_us = self._clock.ahead_us()
        own = NodeTime(self._roles, self._labels, ahead_us)
        return shift_to_run_time_us([own, *self._others], run_on, ahead_us)

    async def request_shift_us(self, run_on: str) -> int:
        """Return the run time, minus the time of this node's requests (``DatabaseClock``)."""
        return self._whole_shift_us(run_on) - self._clock.lag_us()
