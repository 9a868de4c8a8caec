"""Assigns jobs to nodes.

Jobs are assigned by shard. Placement only balances the load: any node may decide an overdue job,
so no job has to wait for its owner.

The formula:

- weight of a job = runs per hour x mean seconds of a run: the seconds of work that it needs in
  an hour. An unknown mean counts as ``UNKNOWN_S``, and a short one as at least ``MIN_DURATION_S``,
  because every run costs something.
- capacity of a node = sqrt(workers x cores x idle) x room. Jobs that wait need workers, jobs that
  compute need cores, hence the mean of both. ``idle`` is the machine's idle CPU and ``room`` its
  free memory, both in a few coarse steps, so that small changes don't move shards. Nodes on one
  host share its machine, so each of them uses the average of their measurements.
- a node that is drained, throttled, dead, stopping, or not a scheduler has no capacity.

``place`` guarantees:

- The same input gives the same owners.
- When a node leaves, only its shards move.
- A new node gets at most its fair share of shards; no shards move between the others.
- Otherwise, shards move only if the load per capacity of two nodes differs by more than
  ``UNEVEN`` and moving clearly improves it. Then single shards are moved until the most loaded
  of equal nodes has at most the load of the least loaded one plus its own lightest loaded shard.
  If the loads are still uneven, these two nodes exchange a heavy shard for a lighter one.
  One job that is heavier than a fair share can't be divided.
- If jobs use a noticeable amount of CPU or memory, ``resources.moves`` replaces that rule.
- Shards without load are assigned by number, so that new jobs are spread too.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from itertools import product
from operator import attrgetter

from msgspec.structs import replace

from everbell.domain.cluster.resources import NO_USES, Uses, moves, noticeable
from everbell.domain.job import Record
from everbell.domain.records import Node

SHARDS = 1024
"""The number of shards: enough to give each of many nodes its fair share."""
UNKNOWN_S = 1.0
"""Assumed duration of a run, in seconds, until one has ended."""
MIN_DURATION_S = 0.05
"""Minimum duration of a run, in seconds, for its weight."""
UNEVEN = 1.2
"""Shards move if the most loaded node has this many times the load of the least loaded one."""
EVEN = 1.04
"""Rebalancing stops at this ratio."""
UNEVEN_COUNT = 1.5
MIN_GAIN = 0.05
"""Rebalancing must reduce the spread by this fraction of a mean node's load."""
SETTLED_US = 1_000_000
"""The CPU readings of a node count from this age (us) on."""
_IDLE_STEPS = ((0.5, 1.0), (0.25, 0.7), (0.1, 0.4))
_IDLE_MIN = 0.2
_MEMORY_STEPS = ((0.15, 1.0), (0.05, 0.5))
_MEMORY_MIN = 0.1


def shard_of(job_id: int) -> int:
    """Return the shard of a job."""
    return job_id % SHARDS


def weight(period_s: float, mean_s: float | None) -> float:
    """Return the seconds of work that a job with this period needs in an hour."""
    seconds = UNKNOWN_S if mean_s is None else max(mean_s, MIN_DURATION_S)
    return 3600.0 / max(period_s, 0.001) * seconds


class NodeCapacity(Record, frozen=True):
    """A node that may own shards. ``capacity`` 0 = none; ``name`` is the same after a restart."""

    id: str
    name: str
    capacity: float


def capacity(node: Node) -> float:
    """Return a node's share of the work, as a number without a unit; 0 = none."""
    if node.state != "up" or node.drained or "scheduler" not in node.roles:
        return 0.0
    idle = _step(1.0 - node.machine_cpu / 100.0, _IDLE_STEPS, _IDLE_MIN)
    room = 1.0
    if node.memory_total_bytes > 0:
        free = node.memory_free_bytes / node.memory_total_bytes
        room = _step(free, _MEMORY_STEPS, _MEMORY_MIN)
    return round(math.sqrt(max(node.workers, 1) * max(node.cores, 1) * idle) * room, 2)


def _step(value: float, steps: Iterable[tuple[float, float]], least: float) -> float:
    return next((level for bound, level in steps if value >= bound), least)


def places(nodes: Iterable[Node], now_us: int) -> list[NodeCapacity]:
    """Return the nodes with their capacities, sorted by id.

    Dead nodes are included, so that a restarted node is recognized by its name. If two nodes have
    one name, the earlier has no capacity if it sent no heartbeat since the later one started.
    """
    nodes = _of_one_machine(list(nodes), now_us)
    born: dict[str, int] = {}
    for node in nodes:
        born[node.name] = max(born.get(node.name, 0), node.started_us)
    return [
        NodeCapacity(
            id=node.id,
            name=node.name,
            capacity=(
                0.0
                if node.lease_until_us < now_us
                or (node.started_us < born[node.name] and node.heartbeat_us < born[node.name])
                else capacity(node)
            ),
        )
        for node in sorted(nodes, key=attrgetter("id"))
    ]


def _of_one_machine(nodes: list[Node], now_us: int) -> list[Node]:
    """Give all nodes on one host the same CPU and memory readings.

    The CPU reading of a node right after its start is ignored: the readings of other nodes on its
    machine count, or else the machine counts as idle.
    """
    readings: dict[str, list[Node]] = {}
    for node in nodes:
        alive = node.state not in {"dead", "left"} and node.lease_until_us >= now_us
        if alive and node.heartbeat_us - node.started_us >= SETTLED_US:
            readings.setdefault(node.host, []).append(node)
    shared: list[Node] = []
    for node in nodes:
        cpu, free = 0.0, node.memory_free_bytes
        if found := readings.get(node.host):
            cpu = sum(it.machine_cpu for it in found) / len(found)
            free = sum(it.memory_free_bytes for it in found) // len(found)
        shared.append(replace(node, machine_cpu=cpu, memory_free_bytes=free))
    return shared


def spread(
    nodes: Sequence[NodeCapacity], loads: Mapping[int, float], owners: Sequence[str]
) -> dict[str, tuple[int, float]]:
    """Return how many shards each node with capacity owns, and their load."""
    balancer = _Balancer(nodes, loads)
    balancer.inherit(owners, {})
    counted = zip(balancer.nodes, balancer.counts, balancer.loads, strict=True)
    return {node.id: (count, load) for node, count, load in counted}


def ratio(
    nodes: Sequence[NodeCapacity], loads: Mapping[int, float], owners: Sequence[str]
) -> float:
    """Return the ratio of the most to the least loaded node, per capacity; 1 = even.

    Infinite if a node has no load while another has some.
    """
    balancer = _Balancer(nodes, loads)
    balancer.inherit(owners, {})
    return balancer.ratio(balancer.loads)


def place(
    nodes: Sequence[NodeCapacity],
    loads: Mapping[int, float],
    previous: Sequence[str],
    homes: Mapping[int, str] | None = None,
    uses: Uses = NO_USES,
) -> tuple[str, ...]:
    """Return the id of each shard's owner; empty if no node has any capacity.

    ``homes``: the name of the node that had a shard before it left; that node gets it back first.
    """
    balancer = _Balancer(nodes, loads)
    if not balancer.nodes:
        return ()
    balancer.inherit(previous, {node.id: node.name for node in nodes})
    orphans = [shard for shard in range(SHARDS) if balancer.owner[shard] < 0]
    newcomers = [index for index, count in enumerate(balancer.counts) if not count]
    balancer.fill(orphans)
    for index in newcomers:
        balancer.add_node(index, homes or {})
    if not orphans and not newcomers:
        balancer.rebalance(noticeable(uses, len(balancer.nodes)))
    return balancer.owners()


SPREAD_SHARDS = tuple(index * 633 % SHARDS for index in range(SHARDS))
"""All shards, in an order in which neighbours are far apart (633 is 1024 by the golden ratio).

Consecutive ids of new jobs would otherwise be on one node.
"""


class _Balancer:
    """Computes an assignment of shards to nodes. Nodes without capacity are left out."""

    def __init__(self, nodes: Sequence[NodeCapacity], loads: Mapping[int, float]) -> None:
        able = [node for node in nodes if node.capacity > 0]
        self.nodes = sorted(able, key=attrgetter("id"))
        self.weights = [max(loads.get(shard, 0.0), 0.0) for shard in range(SHARDS)]
        self.owner = [-1] * SHARDS
        self.loads = [0.0] * len(self.nodes)
        self.counts = [0] * len(self.nodes)
        self._total = sum(node.capacity for node in self.nodes)

    def owners(self) -> tuple[str, ...]:
        return tuple(self.nodes[index].id for index in self.owner)

    def ratio(self, amounts: Sequence[float]) -> float:
        each = [amount / node.capacity for amount, node in zip(amounts, self.nodes, strict=True)]
        if not each or max(each) <= 0:
            return 1.0
        return max(each) / min(each) if min(each) > 0 else math.inf

    def inherit(self, previous: Sequence[str], names: Mapping[str, str]) -> None:
        """Keep the current owners. A restarted node gets the shards of its predecessor."""
        index_of = {node.id: index for index, node in enumerate(self.nodes)}
        had = set(previous)
        heirs: dict[str, int] = {}
        for index, node in enumerate(self.nodes):
            if node.id not in had:
                heirs.setdefault(node.name, index)
        for shard, owner in enumerate(previous[:SHARDS]):
            index = index_of.get(owner, -1)
            if index < 0 and owner in names:
                index = heirs.get(names[owner], -1)
            if index >= 0:
                self.give(shard, index)

    def give(self, shard: int, to: int) -> None:
        before = self.owner[shard]
        if before >= 0:
            self.loads[before] -= self.weights[shard]
            self.counts[before] -= 1
        self.owner[shard] = to
        self.loads[to] += self.weights[shard]
        self.counts[to] += 1

    def fill(self, shards: Sequence[int]) -> None:
        """Assign shards without an owner to the least loaded nodes, the heaviest shards first."""
        for shard in sorted(shards, key=lambda it: (-self.weights[it], it)):
            load = self.weights[shard]
            amounts: Sequence[float] = self.loads if load > 0 else self.counts
            extra = load if load > 0 else 1
            costs = [
                (amount + extra) / node.capacity
                for amount, node in zip(amounts, self.nodes, strict=True)
            ]
            self.give(shard, costs.index(min(costs)))

    def add_node(self, index: int, homes: Mapping[int, str]) -> None:
        """Give a new node its fair share at most, starting with shards that it had before."""
        share = self.nodes[index].capacity / self._total
        most = math.floor(SHARDS * share)
        fair = sum(self.weights) * share
        name = self.nodes[index].name
        own = [shard for shard in range(SHARDS) if homes.get(shard) == name]
        for shard in sorted(own, key=lambda it: (-self.weights[it], it)):
            load = self.weights[shard]
            if load > 0 and self.counts[index] < most and self.loads[index] + load <= fair * EVEN:
                self.give(shard, index)
        while self.counts[index] < most and self._move_loaded(index):
            pass
        for shard in own:
            if self.counts[index] >= most:
                break
            if self.owner[shard] != index and not self.weights[shard]:
                self.give(shard, index)
        while self.counts[index] < most and self._move_idle(index):
            pass

    def rebalance(self, resources: Sequence[Mapping[int, float]]) -> None:
        """Balance the loads, and then the numbers of shards, if the gain is worth the moves."""
        if resources:
            work = {shard: load for shard, load in enumerate(self.weights) if load}
            capacities = [node.capacity for node in self.nodes]
            for shard, to in moves(capacities, self.owner, [work, *resources]).items():
                self.give(shard, to)
        elif self.ratio(self.loads) > UNEVEN:
            before, kept = self._imbalance(), list(self.owner)
            for _ in range(4 * SHARDS):
                to = self._least_loaded(self.loads)
                if self.ratio(self.loads) <= EVEN or not (self._move_loaded(to) or self._swap(to)):
                    break
            if before - self._imbalance() < MIN_GAIN:
                for shard, index in enumerate(kept):
                    self.give(shard, index)
        if self.ratio(self.counts) > UNEVEN_COUNT:
            for _ in range(SHARDS):
                to = self._least_loaded(self.counts)
                if self.ratio(self.counts) <= EVEN or not self._move_idle(to):
                    break

    def _imbalance(self) -> float:
        """Return the difference between the loads, relative to the mean."""
        each = [load / node.capacity for load, node in zip(self.loads, self.nodes, strict=True)]
        mean = sum(self.loads) / self._total
        return (max(each) - min(each)) / mean if mean > 0 else 0.0

    def _least_loaded(self, amounts: Sequence[float]) -> int:
        return self._by_amount(amounts)[-1]

    def _by_amount(self, amounts: Sequence[float]) -> list[int]:
        """Return the nodes by amount per capacity, the largest first."""
        return sorted(
            range(len(self.nodes)), key=lambda it: (-amounts[it] / self.nodes[it].capacity, it)
        )

    def _move_loaded(self, to: int) -> bool:
        """Move the best loaded shard from a node with more load; return False if there is none."""
        mean = sum(self.loads) / self._total
        room = self.nodes[to].capacity
        for donor in self._by_amount(self.loads):
            weighs = self.nodes[donor].capacity
            surplus = min(self.loads[donor] - mean * weighs, mean * room - self.loads[to])
            if donor == to or surplus <= 0:
                return False
            top = self.loads[donor] / weighs
            fitting = [
                (abs(load - surplus), shard)
                for shard, load in enumerate(self.weights)
                if load > 0
                and self.owner[shard] == donor
                and (self.loads[to] + load) / room < top * (1 - 1e-9)
            ]
            if fitting:
                self.give(min(fitting)[1], to)
                return True
        return False

    def _swap(self, to: int) -> bool:
        """Exchange a shard of the most loaded node for a lighter one, if the loads are uneven."""
        if self.ratio(self.loads) <= UNEVEN:
            return False
        donor, weights = self._by_amount(self.loads)[0], self.weights

        def peak(moved_load: float) -> float:
            return max(
                (self.loads[donor] - moved_load) / self.nodes[donor].capacity,
                (self.loads[to] + moved_load) / self.nodes[to].capacity,
            )

        def loaded(index: int) -> list[int]:
            return [
                shard for shard in range(SHARDS) if weights[shard] and self.owner[shard] == index
            ]

        pairs = product(loaded(donor), loaded(to))
        swaps = ((peak(weights[heavy] - weights[light]), heavy, light) for heavy, light in pairs)
        lowest_peak, heavy, light = min(swaps, default=(math.inf, 0, 0))
        if lowest_peak >= peak(0) * (1 - 1e-9):
            return False
        self.give(heavy, to)
        self.give(light, donor)
        return True

    def _move_idle(self, to: int) -> bool:
        """Move a shard without load from the node with the most; return False if there is none."""
        for donor in self._by_amount(self.counts):
            if donor == to:
                return False
            for shard in SPREAD_SHARDS:
                if self.owner[shard] == donor and not self.weights[shard]:
                    self.give(shard, to)
                    return True
        return False
