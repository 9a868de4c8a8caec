"""Assigns shards of jobs to nodes, and finds the shards of this node.

There is no leader. The oldest scheduler computes the assignment; if several nodes do, only one
result is stored. If the owner of a job doesn't decide it in time, other nodes do a moment later.

A *shard* is a fixed group of jobs. The *assignment* names the owner of each shard, and its *epoch*
is a version number that grows with each change. A node's *share* has the shards whose jobs it
decides first. ``loads.py`` explains inherited *estimates*.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from everbell.domain.agents.agents import is_online
from everbell.domain.cluster.placement import SHARDS, NodeCapacity, place, places
from everbell.domain.job import US
from everbell.domain.records import Node
from everbell.engine.run_loop import RunLoop
from everbell.engine.service import Service
from everbell.ports.clock import Clock
from everbell.ports.cluster import ShardAssignment, Share
from everbell.ports.store import Store

log = logging.getLogger(__name__)

CONFLICT_S = 0.1
"""Pause after another node stored an assignment first."""
STEADY_S = 15.0
"""A change of a node's capacity counts after it has lasted this long."""
REPORT_S = 10.0
"""How often nodes report the loads of their shards, and the oldest scheduler compares them."""
ESTIMATES_S = 7200.0
"""How often a node checks which inherited estimates it still needs. That may read all jobs."""
LONGEST_PERIOD_US = 32 * 86_400 * US
"""An inherited estimate is kept only for jobs that are due within this time, about a month. The
estimate may be that of deleted jobs, so it doesn't wait for rarer ones."""
PLANNED_MAX = 10_000
"""How many jobs that check reads. With more of them, no single estimate matters much."""
UNEVEN_S = REPORT_S + 2.0
"""Shards move after the loads have been uneven for this long: by then, every node has reported."""


class Placement(Service):
    """Keeps this node's ``Share``. The oldest live scheduler also updates the assignment.

    If ``share`` is None, this node decides every job, as when it is alone. Without an assignment,
    all jobs still run, only less evenly spread. After shards have moved, their old owner keeps
    deciding their jobs for ``handover_s``, so that the new owner has time to learn of the move.
    """

    name = "placement"

    def __init__(
        self,
        clock: Clock,
        *,
        store: Store,
        run_loop: RunLoop,
        behind_us: int,
        handover_s: float,
        on_nodes_seen: Callable[[Sequence[Node]], None],
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._run_loop = run_loop
        self._loads = run_loop.loads
        self._behind_us = behind_us
        self._handover_s = handover_s
        self._handover_ends_s = 0.0
        self._handed_over: set[int] = set()
        self._on_nodes_seen = on_nodes_seen
        self.share: Share | None = None
        self._epoch = -1
        self._assignment = ShardAssignment()
        self._seen: tuple[str, tuple[NodeCapacity, ...]] = ("", ())
        self._homes: dict[int, str] = {}
        self._steady: dict[str, tuple[float, float, float]] = {}
        self._reported_at = -REPORT_S
        self._renew_at = -REPORT_S
        self._check_estimates_at = math.inf
        self._rebalance_at = math.inf
        # The last capacities, loads and owners for which no shard had to move.
        self._even: tuple[object, ...] = ()

    def on_epoch(self, epoch: int) -> None:
        """Note the epoch of the current assignment. A new one is read soon."""
        if epoch != self._epoch:
            self._epoch = epoch
            if epoch != self._assignment.epoch:
                self.wake()

    async def step(self) -> float:
        """Read the nodes, and the assignment if either has changed."""
        if self._handed_over and self.clock.monotonic() >= self._handover_ends_s:
            self._loads.disown(self._handed_over)
            self._handed_over = set()
            self._run_loop.set_share(self.share)
        nodes = await self._store.current_nodes()
        self._on_nodes_seen(nodes)
        if not self._run_loop.is_scheduler:
            return self.period_s
        now_us = self.clock.now_us()
        capacities = places(nodes, now_us)
        schedulers_by_age = sorted(
            (node.started_us, node.id)
            for node in nodes
            if is_online(node, now_us) and "scheduler" in node.roles
        )
        own_id = self._run_loop.node_id
        is_oldest = len(schedulers_by_age) > 1 and schedulers_by_age[0][1] == own_id
        if not is_oldest:
            self._rebalance_at = math.inf
        if len(schedulers_by_age) <= 1:
            self._seen = ("", ())
            await self._set(None)
            return self.period_s
        seen = (own_id, tuple(capacities))
        is_renewal_due = is_oldest and self.clock.monotonic() >= self._renew_at
        if seen != self._seen or self._epoch != self._assignment.epoch or is_renewal_due:
            self._seen = ("", ())
            await self._read(nodes)
            if is_oldest and not await self._renew(nodes, capacities):
                return CONFLICT_S
            if await self._derive_share(own_id, capacities):
                self._seen = seen
        await self._report()
        return self.period_s

    async def _read(self, nodes: Sequence[Node]) -> None:
        """Read the assignment, and remember which shards belonged to nodes that have left."""
        new = await self._store.get_assignment()
        old = self._assignment
        self._assignment = new
        self._epoch = new.epoch
        if new.epoch == old.epoch:
            return
        names = {node.id: node.name for node in nodes}
        names |= {node.id: node.name for node in await self._ended_owners(old, nodes)}
        up_ids = {node.id for node in nodes if node.state == "up"}
        for shard, (old_owner, new_owner) in enumerate(zip(old.owners, new.owners, strict=False)):
            if old_owner == new_owner:
                continue
            if old_owner and old_owner not in up_ids and old_owner in names:
                self._homes.setdefault(shard, names[old_owner])
            if self._homes.get(shard) == names.get(new_owner) or old_owner in up_ids:
                self._homes.pop(shard, None)

    async def _ended_owners(
        self, assignment: ShardAssignment, current: Sequence[Node]
    ) -> list[NodeCapacity]:
        """Return the owners that have ended. A restarted node inherits shards by their names."""
        ids = set(assignment.owners) - {node.id for node in current}
        if not ids:
            return []
        ended = [node for node in await self._store.list_nodes() if node.id in ids]
        return [NodeCapacity(id=node.id, name=node.name, capacity=0.0) for node in ended]

    async def _renew(self, nodes: Sequence[Node], found: Sequence[NodeCapacity]) -> bool:
        """Compute the assignment and store it if it changed; False if another node was faster."""
        now_s = self.clock.monotonic()
        self._renew_at = now_s + REPORT_S
        if self.share is None:
            # Report the loads known here before other nodes get some of the shards.
            self._reported_at = -REPORT_S
            await self._report()
        loads = await self._store.shard_loads() | self._own_loads()
        uses = await self._store.shard_uses()
        ended = await self._ended_owners(self._assignment, nodes)
        capacities = [*self._debounce_capacities(found), *ended]
        owners = self._assignment.owners
        if (inputs := (capacities, loads, owners, uses)) != self._even:
            owners = place(capacities, loads, owners, self._homes, uses)
        rebalance_at = min(self._rebalance_at, now_s + UNEVEN_S)
        self._rebalance_at = math.inf
        if not owners or owners == self._assignment.owners:
            self._even = inputs
            return True
        if set(owners) == set(self._assignment.owners) and now_s < rebalance_at:
            # Same nodes: wait for all reports, or the first to report new jobs would look busiest.
            self._renew_at = self._rebalance_at = rebalance_at
            return True
        new_assignment = ShardAssignment(epoch=self._assignment.epoch + 1, owners=owners)
        if not await self._store.set_assignment(new_assignment):
            return False
        log.info(
            "rebalanced shards across %d %s: %d of %d moved",
            len(set(owners)),
            "node" if len(set(owners)) == 1 else "nodes",
            _moved(self._assignment.owners, owners),
            SHARDS,
        )
        await self._read(nodes)
        return True

    def _own_loads(self) -> dict[int, float]:
        weights = self._loads.weights()
        return {shard: weights[shard] for shard in _shards(self.share) if shard in weights}

    def _debounce_capacities(self, found: Sequence[NodeCapacity]) -> list[NodeCapacity]:
        """Return the nodes, with changed capacities only if they have lasted for a while.

        A new node gets the capacity of similar nodes, such as others on its machine.
        """
        now_s = self.clock.monotonic()
        steadied: list[NodeCapacity] = []
        previous = self._steady
        self._steady = {}
        by_capacity = {node.capacity: previous[node.id] for node in found if node.id in previous}
        for node in found:
            initial = by_capacity.get(node.capacity, (node.capacity, node.capacity, now_s))
            effective, latest, since_s = previous.get(node.id, initial)
            if node.capacity != latest:
                latest = node.capacity
                since_s = now_s
            if not node.capacity or not effective or now_s - since_s >= STEADY_S:
                effective = node.capacity
            self._steady[node.id] = (effective, latest, since_s)
            steadied.append(replace(node, capacity=effective))
        return steadied

    async def _derive_share(self, me: str, found: Sequence[NodeCapacity]) -> bool:
        """Compute this node's share; return whether the assignment fits the live nodes.

        Until the next rebalancing, all nodes share the shards of nodes that can't take any.
        """
        ids_with_capacity = {node.id for node in found if node.capacity > 0}
        owners = self._assignment.owners
        if not owners or not ids_with_capacity - {me}:
            await self._set(None)
            return bool(owners)
        own_shards = tuple(
            shard
            for shard, owner in enumerate(owners)
            if owner == me or owner not in ids_with_capacity
        )
        await self._set(Share(shards=own_shards, behind_us=self._behind_us))
        return set(owners) == ids_with_capacity

    async def _set(self, share: Share | None) -> None:
        if share == self.share:
            return
        before = _shards(self.share)
        after = _shards(share)
        taken = after - before
        if taken and share is not None:
            self._loads.own(taken, await self._store.shard_loads(), await self._store.shard_uses())
            first_check_at = self.clock.monotonic() + ESTIMATES_S
            self._check_estimates_at = min(self._check_estimates_at, first_check_at)
        self.share = share
        self._handed_over = (self._handed_over | before) - after
        self._handover_ends_s = self.clock.monotonic() + self._handover_s
        shards = tuple(sorted(after | self._handed_over))
        self._run_loop.set_share(share and replace(share, shards=shards))

    async def _end_estimates(self) -> None:
        """Use measurements instead of estimates for the shards whose jobs have all run here."""
        if shards := self._loads.inherited_shards():
            until_us = self.clock.now_us() + LONGEST_PERIOD_US
            # No slot is this late, so the share gets none from other shards.
            share = Share(shards=tuple(sorted(shards)), behind_us=until_us)
            planned = await self._store.due(until_us, PLANNED_MAX, share, labels=())
            self._loads.end_estimates(shards, planned)
        self._check_estimates_at = self.clock.monotonic() + ESTIMATES_S

    async def _report(self) -> None:
        """Store the load of this node's shards if it has changed."""
        now_s = self.clock.monotonic()
        if now_s - self._reported_at < REPORT_S:
            return
        self._reported_at = now_s
        if now_s >= self._check_estimates_at:
            await self._end_estimates()
        changed = self._loads.changed(sorted(_shards(self.share)))
        if changed:
            uses = self._loads.uses()
            await self._store.report_loads(changed, self.clock.now_us(), uses)
            self._loads.on_reported(changed, uses)


def _shards(share: Share | None) -> set[int]:
    return set(range(SHARDS)) if share is None else set(share.shards)


def _moved(before: Sequence[str], after: Sequence[str]) -> int:
    if not before:
        return len(after)
    return sum(old_owner != new_owner for old_owner, new_owner in zip(before, after, strict=True))
