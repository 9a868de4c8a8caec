"""What a node knows of the *run time*, from which waits count (``domain/cluster/run_time.py``)."""

from __future__ import annotations

from collections.abc import Sequence

from everbell.domain.cluster.run_time import NodeTime, node_times, shift_to_run_time_us
from everbell.domain.records import Node
from everbell.engine.base.node_clock import NodeClock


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
        """Return the run time of a job with this ``run_on``, minus this node's time (us)."""
        ahead_us = self._clock.ahead_us()
        own = NodeTime(self._roles, self._labels, ahead_us)
        return shift_to_run_time_us([own, *self._others], run_on, ahead_us)

    async def request_shift_us(self, run_on: str) -> int:
        """Return the same, minus the time of this node's requests (``DatabaseClock``)."""
        return self.shift_us(run_on) - self._clock.lag_us()
