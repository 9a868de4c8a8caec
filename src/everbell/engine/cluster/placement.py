"""Tells the run loop which jobs this node decides first, and reports their load.

To *decide* a job means to store, for each due slot, whether it runs, is skipped or is missed. If
all nodes tried that for every job, they would compete for the same rows.

So jobs are divided into *shards*, which are fixed groups, and the *assignment* names the node that
owns each shard (``assigner.py``). A node decides the due slots of its own shards first. That only
spreads the load: if the owner of a job doesn't decide it in time, other nodes do a moment later.

Each node measures its shards (``engine/base/loads.py``), and reports two things to the database:
their *load* or *weight*, which is seconds of work per hour, and their *uses* of CPU and memory.
For a shard that it has just received, it *inherits* the previous owner's figures as an *estimate*,
until the shard's jobs have run here.

Every node runs this service. Each step also passes the list of nodes to the node's other services.
"""

import math
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from everbell.domain.agents.agents import is_online
from everbell.domain.cluster.node import Node
from everbell.domain.cluster.placement import SHARDS, NodeCapacity, capacities_of
from everbell.domain.record import Record
from everbell.domain.times import DAY_US
from everbell.engine.base.loads import Loads
from everbell.engine.base.service import Service
from everbell.engine.cluster.assigner import REPORT_S, Assigner
from everbell.ports.clock import Clock
from everbell.ports.cluster import OwnShards
from everbell.ports.store import Store

CONFLICT_S = 0.1
"""Pause after another node stored an assignment first."""
ESTIMATES_S = 7200.0
"""How often a node checks which inherited estimates it still needs. That may read all jobs."""
LONGEST_PERIOD_US = 32 * DAY_US
"""An estimate is kept while a job of its shard hasn't run here, and is due within this time. The
estimate may include jobs that were deleted since, so it isn't kept for, say, a yearly job."""
PLANNED_MAX = 10_000
"""How many jobs that check reads. With more of them, no single estimate matters much."""


class _Membership(Record, frozen=True, kw_only=True):
    """The id of this node, and all nodes. If either changes, its shards are computed again."""

    own_id: str
    capacities: list[NodeCapacity]


class Placement(Service):
    """Keeps this node's ``OwnShards``. The oldest live scheduler also updates the assignment.

    If ``own_shards`` is None, this node decides every job, as when it is alone. Without an
    assignment, all jobs still run, only less evenly spread. After shards have moved, their old
    owner keeps deciding their jobs for ``handover_s``, so that the new owner has time to learn of
    the move. Jobs of other shards count as due ``behind_us`` later.
    """

    name = "placement"

    def __init__(  # noqa: PLR0913  (names each part that it uses)
        self,
        clock: Clock,
        *,
        store: Store,
        loads: Loads,
        node_id: Callable[[], str],
        is_scheduler: bool,
        on_shards: Callable[[OwnShards | None], None],
        behind_us: int,
        handover_s: float,
        on_nodes_seen: Callable[[Sequence[Node]], None],
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._node_id = node_id
        self._is_scheduler = is_scheduler
        self._on_shards = on_shards
        self._loads = loads
        self._behind_us = behind_us
        self._handover_s = handover_s
        self._on_nodes_seen = on_nodes_seen
        self._assigner = Assigner(clock, store)
        self.own_shards: OwnShards | None = None
        self._membership: _Membership | None = None
        """The nodes for which ``own_shards`` is right; None = the next step computes it again."""
        self._handed_over: set[int] = set()
        """Shards that have moved away. This node still decides them until ``_handover_ends_s``."""
        self._handover_ends_s = 0.0
        self._reported_at_s = -math.inf
        self._check_estimates_at_s = math.inf

    def on_epoch(self, epoch: int) -> None:
        """Note the version of the stored assignment, from a heartbeat. A new one is read soon."""
        if epoch != self._assigner.latest_epoch:
            self._assigner.latest_epoch = epoch
            if self._assigner.is_outdated():
                self.wake()

    async def step(self) -> float:
        """Read the nodes, and update this node's shards if they or the assignment have changed."""
        self._end_handover_if_due()
        nodes = await self._store.current_nodes()
        self._on_nodes_seen(nodes)
        if not self._is_scheduler:
            return self.period_s

        now_us = self.clock.now_us()
        own_id = self._node_id()
        scheduler_ids = _schedulers_oldest_first(nodes, now_us)
        if len(scheduler_ids) <= 1:
            self._assigner.cancel_rebalancing()
            self._membership = None
            await self._set_shards(None)
            return self.period_s
        is_oldest = scheduler_ids[0] == own_id
        if not is_oldest:
            self._assigner.cancel_rebalancing()

        membership = _Membership(own_id=own_id, capacities=capacities_of(nodes, now_us))
        has_changed = membership != self._membership or self._assigner.is_outdated()
        if has_changed or (is_oldest and self._assigner.is_renewal_due()):
            self._membership = None  # so that the next step repeats this if it fails
            await self._assigner.read(nodes)
            if is_oldest and not await self._renew_assignment(nodes, membership.capacities):
                return CONFLICT_S
            fits_live_nodes = await self._derive_shards(membership)
            # If the assignment doesn't match the live nodes, the oldest scheduler is about to renew
            # it. Leaving ``_membership`` at None makes the next step read it again.
            if fits_live_nodes:
                self._membership = membership

        if self.clock.monotonic() - self._reported_at_s >= REPORT_S:
            await self._report_loads()
        return self.period_s

    async def _renew_assignment(
        self, nodes: Sequence[Node], capacities: Sequence[NodeCapacity]
    ) -> bool:
        """Renew the assignment by the latest loads; return False if another node was faster."""
        if self.own_shards is None:
            # Report the loads known here before other nodes get some of the shards.
            await self._report_loads()
        reported = await self._store.shard_loads()
        measured = self._loads.weights()
        own = {shard: measured[shard] for shard in _shards(self.own_shards) if shard in measured}
        return await self._assigner.renew(nodes, capacities, reported | own)

    # Own shards -------------------------------------------------------------------------------

    async def _derive_shards(self, membership: _Membership) -> bool:
        """Compute this node's shards; return whether the assignment fits the live nodes.

        It fits if its owners are exactly the nodes that have capacity. If an owner has died or is
        drained, every node treats that owner's shards as its own until the next rebalancing.
        """
        own_id = membership.own_id
        ids_with_capacity = {node.id for node in membership.capacities if node.capacity > 0}
        others_with_capacity = ids_with_capacity - {own_id}
        owners = self._assigner.assignment.owners
        if not owners or not others_with_capacity:
            await self._set_shards(None)
            return bool(owners)
        shards = [shard for shard, owner in enumerate(owners) if owner not in others_with_capacity]
        await self._set_shards(OwnShards(shards=tuple(shards), behind_us=self._behind_us))
        return set(owners) == ids_with_capacity

    async def _set_shards(self, own_shards: OwnShards | None) -> None:
        """Take over the estimates of new shards, and begin the handover of lost ones."""
        if own_shards == self.own_shards:
            return
        old_shards = _shards(self.own_shards)
        new_shards = _shards(own_shards)
        # A node without shards may have just started, and so have measured nothing.
        received = new_shards if self.own_shards is None else new_shards - old_shards
        if received and own_shards is not None:
            stored_loads = await self._store.shard_loads()
            stored_uses = await self._store.shard_uses()
            self._loads.own(received, stored_loads, stored_uses)
            first_check_s = self.clock.monotonic() + ESTIMATES_S
            self._check_estimates_at_s = min(self._check_estimates_at_s, first_check_s)
        self.own_shards = own_shards
        self._handed_over = (self._handed_over | old_shards) - new_shards
        self._handover_ends_s = self.clock.monotonic() + self._handover_s
        if own_shards is None:
            self._on_shards(None)
        else:
            decided_shards = tuple(sorted(new_shards | self._handed_over))
            self._on_shards(replace(own_shards, shards=decided_shards))

    def _end_handover_if_due(self) -> None:
        if self._handed_over and self.clock.monotonic() >= self._handover_ends_s:
            self._loads.disown(self._handed_over)
            self._handed_over = set()
            self._on_shards(self.own_shards)

    # The loads --------------------------------------------------------------------------------

    async def _report_loads(self) -> None:
        """Store the load of those of this node's shards for which it has changed."""
        now_s = self.clock.monotonic()
        self._reported_at_s = now_s
        if now_s >= self._check_estimates_at_s:
            await self._end_estimates()
        changed = self._loads.changed(sorted(_shards(self.own_shards)))
        if changed:
            uses = self._loads.uses()
            await self._store.report_loads(changed, self.clock.now_us(), uses)
            self._loads.on_reported(changed, uses)

    async def _end_estimates(self) -> None:
        """Use measurements instead of estimates for the shards whose jobs have all run here."""
        if shards := self._loads.inherited_shards():
            until_us = self.clock.now_us() + LONGEST_PERIOD_US
            # Read the jobs of just these shards. ``due`` also returns those of other shards once
            # they are ``behind_us`` overdue, so pass a delay that reaches back to 1970.
            own_shards = OwnShards(shards=tuple(sorted(shards)), behind_us=until_us)
            planned = await self._store.due(until_us, PLANNED_MAX, own_shards, labels=())
            self._loads.end_estimates(shards, planned)
        self._check_estimates_at_s = self.clock.monotonic() + ESTIMATES_S


def _schedulers_oldest_first(nodes: Sequence[Node], now_us: int) -> list[str]:
    """Return the ids of the live nodes that have the role ``scheduler``."""
    schedulers = [node for node in nodes if is_online(node, now_us) and "scheduler" in node.roles]
    schedulers.sort(key=lambda node: (node.started_us, node.id))
    return [node.id for node in schedulers]


def _shards(own_shards: OwnShards | None) -> set[int]:
    return set(range(SHARDS)) if own_shards is None else set(own_shards.shards)
