"""Reads the assignment of shards to nodes, and renews it if this node is the oldest scheduler.

A *shard* is a fixed group of jobs. The *assignment* names the owner of each shard, and its *epoch*
is a version number that grows with each change. A node's *capacity* says how much work it can take
compared with the others. A shard's *home* is the name of the node that had the shard before that
node stopped. A node that starts with this name gets the shard back first.

``placement.py`` calls this module, and ``domain/cluster/placement.py`` has the formula. There is no
leader: if several nodes renew the assignment at once, the database stores only one result.
"""

import logging
import math
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from everbell.domain.amounts import count
from everbell.domain.cluster.node import Node
from everbell.domain.cluster.placement import SHARDS, NodeCapacity, place
from everbell.domain.cluster.resources import Uses
from everbell.domain.record import Record
from everbell.ports.clock import Clock
from everbell.ports.cluster import ClusterStore, ShardAssignment

log = logging.getLogger(__name__)

REPORT_S = 10.0
"""How often nodes report the loads of their shards, and the oldest scheduler compares them."""
UNEVEN_S = REPORT_S + 2.0
"""Shards move after the loads have been uneven for this long: by then, every node has reported."""
STEADY_S = 15.0
"""A change of a node's capacity counts after it has lasted this long."""


class _Inputs(Record, frozen=True, kw_only=True):
    """The facts from which the owners of the shards are computed."""

    capacities: list[NodeCapacity]
    loads: Mapping[int, float]
    owners: tuple[str, ...]
    uses: Uses
    """The CPU and memory that each shard's jobs use. ``loads`` has their seconds of work."""


class Assigner:
    """Keeps this node's copy of the ``assignment``. Its async methods raise StoreError."""

    def __init__(self, clock: Clock, store: ClusterStore) -> None:
        self._clock = clock
        self._store = store
        self.assignment = ShardAssignment()
        self.latest_epoch = -1
        """The epoch that the database has last reported to this node; -1 = none yet."""
        self._homes: dict[int, str] = {}
        self._steady_capacities = _SteadyCapacities()
        self._renew_at_s = -math.inf
        self._rebalance_at_s = math.inf
        """When shards move if the loads are still uneven; infinite while they are even."""
        self._even_inputs: _Inputs | None = None
        """The last inputs for which no shard had to move. They needn't be computed again."""

    def is_outdated(self) -> bool:
        """Return whether the database has another assignment than this node has read."""
        return self.latest_epoch != self.assignment.epoch

    def is_renewal_due(self) -> bool:
        """Return whether it is time to compare the loads again."""
        return self._clock.monotonic() >= self._renew_at_s

    def cancel_rebalancing(self) -> None:
        """Forget that the loads were uneven, because another node compares them now."""
        self._rebalance_at_s = math.inf

    async def read(self, nodes: Sequence[Node]) -> None:
        """Read the assignment, and update the homes of the shards that have moved."""
        new = await self._store.get_assignment()
        old = self.assignment
        self.assignment = new
        self.latest_epoch = new.epoch
        if new.epoch != old.epoch:
            await self._update_homes(old, new, nodes)

    async def _update_homes(
        self, old: ShardAssignment, new: ShardAssignment, nodes: Sequence[Node]
    ) -> None:
        """Remember where the shards of stopped nodes came from.

        For example, the node "a" stops, and its shard moves to "b": the shard's home is now "a".
        The home is forgotten when the shard returns to "a", or moves away from a node that is up.
        """
        names = {node.id: node.name for node in nodes}
        names |= {node.id: node.name for node in await self._ended_owners(old, nodes)}
        up_ids = {node.id for node in nodes if node.state == "up"}
        for shard, (old_owner, new_owner) in enumerate(zip(old.owners, new.owners, strict=False)):
            if old_owner == new_owner:
                continue
            was_rebalanced = old_owner in up_ids
            if not was_rebalanced and old_owner in names:
                self._homes.setdefault(shard, names[old_owner])
            is_home_again = self._homes.get(shard) == names.get(new_owner)
            if was_rebalanced or is_home_again:
                self._homes.pop(shard, None)

    async def renew(
        self, nodes: Sequence[Node], capacities: Sequence[NodeCapacity], loads: Mapping[int, float]
    ) -> bool:
        """Compute the assignment, and store it if it has changed.

        ``loads`` has the load of each shard. Return False if another node has stored one first.
        """
        now_s = self._clock.monotonic()
        self._renew_at_s = now_s + REPORT_S
        uses = await self._store.shard_uses()
        ended = await self._ended_owners(self.assignment, nodes)
        steady = self._steady_capacities.update(capacities, self._clock.monotonic())
        old_owners = self.assignment.owners
        inputs = _Inputs(capacities=[*steady, *ended], loads=loads, owners=old_owners, uses=uses)
        if inputs == self._even_inputs:
            new_owners = old_owners
        else:
            new_owners = place(inputs.capacities, loads, old_owners, self._homes, uses)

        if not new_owners or new_owners == old_owners:
            self._rebalance_at_s = math.inf
            self._even_inputs = inputs
            return True

        # If no node has joined or left, wait until all nodes have reported their loads. Otherwise,
        # the first node that reports new jobs would look like the busiest one.
        self._rebalance_at_s = min(self._rebalance_at_s, now_s + UNEVEN_S)
        has_same_nodes = set(new_owners) == set(old_owners)
        if has_same_nodes and now_s < self._rebalance_at_s:
            self._renew_at_s = self._rebalance_at_s
            return True

        self._rebalance_at_s = math.inf
        new_assignment = ShardAssignment(epoch=self.assignment.epoch + 1, owners=new_owners)
        if not await self._store.set_assignment(new_assignment):
            return False
        _log_moves(old_owners, new_owners)
        await self.read(nodes)
        return True

    async def _ended_owners(
        self, assignment: ShardAssignment, current: Sequence[Node]
    ) -> list[NodeCapacity]:
        """Return the owners that have ended. A restarted node inherits shards by their names."""
        ids = set(assignment.owners) - {node.id for node in current}
        if not ids:
            return []
        ended = [node for node in await self._store.list_nodes() if node.id in ids]
        return [NodeCapacity(id=node.id, name=node.name, capacity=0.0) for node in ended]


class _Reading(Record, frozen=True, kw_only=True):
    """The capacity that counts for a node, and the ``latest`` one, seen since ``since_s``."""

    effective: float
    latest: float
    since_s: float


class _SteadyCapacities:
    """Ignores short changes in the capacities of nodes, so that they don't move shards."""

    def __init__(self) -> None:
        self._readings: dict[str, _Reading] = {}  # by node id

    def update(self, nodes: Sequence[NodeCapacity], now_s: float) -> list[NodeCapacity]:
        """Note the current capacities, and return the nodes with the capacities that count."""
        known = self._readings
        # A new node copies the reading of a known node with its capacity, such as one on its
        # machine. Otherwise, a short spike of load would count for the new node, but not for its
        # neighbour.
        similar = {node.capacity: known[node.id] for node in nodes if node.id in known}
        self._readings = {}
        for node in nodes:
            first = _Reading(effective=node.capacity, latest=node.capacity, since_s=now_s)
            reading = known.get(node.id) or similar.get(node.capacity) or first
            if node.capacity != reading.latest:
                reading = replace(reading, latest=node.capacity, since_s=now_s)
            # It counts at once if a node stops taking work, or begins to.
            stops_or_begins = not node.capacity or not reading.effective
            if stops_or_begins or now_s - reading.since_s >= STEADY_S:
                reading = replace(reading, effective=node.capacity)
            self._readings[node.id] = reading
        return [replace(node, capacity=self._readings[node.id].effective) for node in nodes]


def _log_moves(old_owners: Sequence[str], new_owners: Sequence[str]) -> None:
    if old_owners:
        moved = sum(old != new for old, new in zip(old_owners, new_owners, strict=True))
    else:
        moved = len(new_owners)
    nodes = count(len(set(new_owners)), "node")
    log.info("rebalanced shards across %s: %d of %d moved", nodes, moved, SHARDS)
