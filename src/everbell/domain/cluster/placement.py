"""Assigns jobs to nodes.

Jobs are assigned by *shard*, a fixed group of jobs whose *load* is the sum of their weights.
Placement only balances the load: any node may decide an overdue job, so no job has to wait for its
owner. The oldest scheduler calls ``place`` (``engine/cluster/assigner.py``).

The formula:

- weight of a job = runs per hour x mean seconds of a run: the seconds of work that it needs in
  an hour. An unknown mean counts as ``UNKNOWN_S``, and a short one as at least ``MIN_DURATION_S``,
  because every run costs something.
- capacity of a node = sqrt(workers x cores x idle) x memory_factor. Jobs that wait need workers,
  jobs that compute need cores, hence the mean of both. ``idle`` is the machine's idle CPU and
  ``memory_factor`` its free memory, both in a few coarse steps, so that small changes don't move
  shards. Nodes on one host share its machine, so each uses the average of their measurements.
- a node that is drained, throttled, dead, stopping, or not a scheduler has no capacity.

``place`` guarantees:

- The same input gives the same owners.
- When a node leaves, only its shards move.
- A new node gets at most its fair share of shards; no shards move between the others.
- Otherwise, shards move only if the load per capacity of two nodes differs by more than
  ``UNEVEN`` and moving clearly improves it. Then single shards are moved. Among nodes of equal
  capacity, the busiest ends up ahead of the least busy by at most its lightest shard with a load.
  If the loads are still uneven, these two nodes exchange a heavy shard for a lighter one.
  One job that is heavier than a fair share can't be divided.
- If jobs use a noticeable amount of CPU or memory (their *uses*), ``resources.moves`` replaces that
  rule, and balances all three.
- Shards without load are assigned by number, so that new jobs are spread too.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from itertools import product
from operator import attrgetter

from msgspec.structs import replace

from everbell.domain.cluster.node import Node
from everbell.domain.cluster.resources import CLEARLY_LESS, NO_USES, Uses, moves, noticeable
from everbell.domain.record import Record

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
"""Shards without load move if a node has this many times as many shards as another one."""
MIN_GAIN = 0.05
"""Rebalancing must reduce the spread by this fraction of a mean node's load."""
WARM_UP_US = 1_000_000
"""The CPU readings of a node count from this age (us) on."""
_IDLE_FACTORS = {0.5: 1.0, 0.25: 0.7, 0.1: 0.4}
_IDLE_FACTOR_MIN = 0.2
"""The factor ``idle`` of the formula, by the fraction of the CPU that is at least idle."""
_MEMORY_FACTORS = {0.15: 1.0, 0.05: 0.5}
_MEMORY_FACTOR_MIN = 0.1
"""The formula's ``memory_factor``, by the fraction of the memory that is at least free."""
_NO_OWNER = -1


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
    idle = _factor(1.0 - node.machine_cpu / 100.0, _IDLE_FACTORS, _IDLE_FACTOR_MIN)
    memory_factor = 1.0
    if node.memory_total_bytes > 0:
        free = node.memory_free_bytes / node.memory_total_bytes
        memory_factor = _factor(free, _MEMORY_FACTORS, _MEMORY_FACTOR_MIN)
    return round(math.sqrt(max(node.workers, 1) * max(node.cores, 1) * idle) * memory_factor, 2)


def _factor(free: float, factors: Mapping[float, float], lowest: float) -> float:
    for least_free, factor in factors.items():
        if free >= least_free:
            return factor
    return lowest


def capacities_of(nodes: Iterable[Node], now_us: int) -> list[NodeCapacity]:
    """Return the nodes with their capacities, sorted by id.

    Dead nodes are included, so that a restarted node is recognized by its name. After a crash and a
    quick restart, the old row still has a valid lease. It gets no capacity if it has sent no
    heartbeat since a node with its name started.
    """
    nodes = _of_one_machine(list(nodes), now_us)
    latest_starts_us: dict[str, int] = {}  # by name
    for node in nodes:
        latest_starts_us[node.name] = max(latest_starts_us.get(node.name, 0), node.started_us)
    capacities = []
    for node in sorted(nodes, key=attrgetter("id")):
        has_expired = node.lease_until_us < now_us
        is_replaced = max(node.started_us, node.heartbeat_us) < latest_starts_us[node.name]
        amount = 0.0 if has_expired or is_replaced else capacity(node)
        capacities.append(NodeCapacity(id=node.id, name=node.name, capacity=amount))
    return capacities


def _of_one_machine(nodes: list[Node], now_us: int) -> list[Node]:
    """Give all nodes on one host the same CPU and memory readings.

    The CPU reading of a node right after its start is ignored: the readings of other nodes on its
    machine count, or else the machine counts as idle.
    """
    readings: dict[str, list[Node]] = {}
    for node in nodes:
        if node.is_agent:
            continue  # it doesn't measure its machine
        alive = node.state not in {"dead", "left"} and node.lease_until_us >= now_us
        if alive and node.heartbeat_us - node.started_us >= WARM_UP_US:
            readings.setdefault(node.host, []).append(node)
    shared: list[Node] = []
    for node in nodes:
        cpu = 0.0
        free = node.memory_free_bytes
        if on_host := readings.get(node.host):
            cpu = sum(other.machine_cpu for other in on_host) / len(on_host)
            free = sum(other.memory_free_bytes for other in on_host) // len(on_host)
        shared.append(replace(node, machine_cpu=cpu, memory_free_bytes=free))
    return shared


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

    ``loads`` has the load of each shard, and ``previous`` the id of its current owner.
    ``homes``: the name of the node that had a shard before it left; that node gets it back first.
    """
    balancer = _Balancer(nodes, loads)
    if not balancer.nodes:
        return ()
    balancer.inherit(previous, {node.id: node.name for node in nodes})
    unowned = [shard for shard in range(SHARDS) if balancer.owner[shard] == _NO_OWNER]
    newcomers = [index for index, count in enumerate(balancer.counts) if not count]
    balancer.fill(unowned)
    for index in newcomers:
        balancer.add_node(index, homes or {})
    if not unowned and not newcomers:
        balancer.rebalance(noticeable(uses, len(balancer.nodes)))
    return balancer.owners()


SPREAD_SHARDS = tuple(index * 633 % SHARDS for index in range(SHARDS))
"""All shards, in an order in which neighbours are far apart (633 is 1024 by the golden ratio).

Consecutive ids of new jobs would otherwise be on one node.
"""


class _Balancer:
    """Computes an assignment of shards to nodes. Nodes without capacity are left out.

    A node is given by its index in ``nodes``. ``weights`` and ``owner`` have an item for each
    shard. ``loads`` and ``counts`` have one for each node: the load and the number of its shards.
    """

    def __init__(self, nodes: Sequence[NodeCapacity], loads: Mapping[int, float]) -> None:
        with_capacity = [node for node in nodes if node.capacity > 0]
        self.nodes = sorted(with_capacity, key=attrgetter("id"))
        self.weights = [max(loads.get(shard, 0.0), 0.0) for shard in range(SHARDS)]
        self.owner = [_NO_OWNER] * SHARDS
        self.loads = [0.0] * len(self.nodes)
        self.counts = [0] * len(self.nodes)
        self._capacities = [node.capacity for node in self.nodes]
        self._total_capacity = sum(self._capacities)

    def owners(self) -> tuple[str, ...]:
        return tuple(self.nodes[index].id for index in self.owner)

    def ratio(self, amounts: Sequence[float]) -> float:
        """Return the ratio of the largest amount per capacity to the smallest."""
        relative = self._per_capacity(amounts)
        if not relative or max(relative) <= 0:
            return 1.0
        return max(relative) / min(relative) if min(relative) > 0 else math.inf

    def inherit(self, previous: Sequence[str], names: Mapping[str, str]) -> None:
        """Keep the current owners. A restarted node gets the shards of its predecessor.

        ``names`` has the name of each node by its id, also for nodes that have ended.
        """
        index_by_id = {node.id: index for index, node in enumerate(self.nodes)}
        previous_ids = set(previous)
        newcomers_by_name: dict[str, int] = {}
        for index, node in enumerate(self.nodes):
            if node.id not in previous_ids:
                newcomers_by_name.setdefault(node.name, index)
        for shard, owner_id in enumerate(previous[:SHARDS]):
            if owner_id in index_by_id:
                self.give(shard, index_by_id[owner_id])
            elif names.get(owner_id) in newcomers_by_name:
                self.give(shard, newcomers_by_name[names[owner_id]])

    def give(self, shard: int, receiver: int) -> None:
        donor = self.owner[shard]
        if donor != _NO_OWNER:
            self.loads[donor] -= self.weights[shard]
            self.counts[donor] -= 1
        self.owner[shard] = receiver
        self.loads[receiver] += self.weights[shard]
        self.counts[receiver] += 1

    def fill(self, shards: Sequence[int]) -> None:
        """Assign shards without an owner to the least loaded nodes, the heaviest shards first."""
        for shard in self._heaviest_first(shards):
            shard_load = self.weights[shard]
            if shard_load > 0:
                with_shard = self._per_capacity([load + shard_load for load in self.loads])
            else:
                with_shard = self._per_capacity([count + 1 for count in self.counts])
            self.give(shard, with_shard.index(min(with_shard)))

    def add_node(self, index: int, homes: Mapping[int, str]) -> None:
        """Give a new node its fair share at most, starting with shards that it had before."""
        fraction = self._capacities[index] / self._total_capacity
        fair_count = math.floor(SHARDS * fraction)
        fair_load = sum(self.weights) * fraction
        name = self.nodes[index].name
        former_shards = [shard for shard in range(SHARDS) if homes.get(shard) == name]

        def has_room() -> bool:
            return self.counts[index] < fair_count

        # Shards with a load.
        for shard in self._heaviest_first(former_shards):
            load = self.weights[shard]
            if load > 0 and has_room() and self.loads[index] + load <= fair_load * EVEN:
                self.give(shard, index)
        while has_room():
            if not self._move_loaded(index):
                break
        # Shards without a load.
        for shard in former_shards:
            if has_room() and self.owner[shard] != index and not self.weights[shard]:
                self.give(shard, index)
        while has_room():
            if not self._move_idle(index):
                break

    def rebalance(self, resources: Sequence[Mapping[int, float]]) -> None:
        """Balance the loads, and then the numbers of shards, if the gain is worth the moves.

        ``resources`` has the amounts of CPU and memory by shard, as far as they matter.
        """
        if resources:
            work = {shard: load for shard, load in enumerate(self.weights) if load}
            for shard, receiver in moves(self._capacities, self.owner, [work, *resources]).items():
                self.give(shard, receiver)
        elif self.ratio(self.loads) > UNEVEN:
            self._balance_loads()
        if self.ratio(self.counts) > UNEVEN_COUNT:
            self._balance_counts()

    def _balance_loads(self) -> None:
        first_imbalance = self._imbalance()
        first_owners = list(self.owner)
        for _ in range(4 * SHARDS):  # only a limit on the time; the loop usually ends earlier
            if self.ratio(self.loads) <= EVEN:
                break
            receiver = self._largest_first(self.loads)[-1]
            has_moved = self._move_loaded(receiver) or self._swap(receiver)
            if not has_moved:
                break
        if first_imbalance - self._imbalance() < MIN_GAIN:  # undo the moves
            for shard, index in enumerate(first_owners):
                self.give(shard, index)

    def _balance_counts(self) -> None:
        for _ in range(SHARDS):
            if self.ratio(self.counts) <= EVEN:
                break
            receiver = self._largest_first(self.counts)[-1]
            if not self._move_idle(receiver):
                break

    def _imbalance(self) -> float:
        """Return the difference between the highest and the lowest load, relative to the mean."""
        relative = self._per_capacity(self.loads)
        mean = sum(self.loads) / self._total_capacity
        return (max(relative) - min(relative)) / mean if mean > 0 else 0.0

    def _per_capacity(self, amounts: Sequence[float]) -> list[float]:
        return [amount / size for amount, size in zip(amounts, self._capacities, strict=True)]

    def _largest_first(self, amounts: Sequence[float]) -> list[int]:
        """Return the nodes, sorted by their amount per capacity."""
        relative = self._per_capacity(amounts)
        return sorted(range(len(self.nodes)), key=lambda index: (-relative[index], index))

    def _heaviest_first(self, shards: Sequence[int]) -> list[int]:
        return sorted(shards, key=lambda shard: (-self.weights[shard], shard))

    def _loaded_shards(self, index: int) -> list[int]:
        """Return those shards of a node that have a load."""
        owned = (shard for shard, owner in enumerate(self.owner) if owner == index)
        return [shard for shard in owned if self.weights[shard]]

    def _move_loaded(self, receiver: int) -> bool:
        """Move the best-fitting shard with a load from a busier node; return False if none fits."""
        mean = sum(self.loads) / self._total_capacity
        receiver_capacity = self._capacities[receiver]
        missing = mean * receiver_capacity - self.loads[receiver]
        for donor in self._largest_first(self.loads):
            surplus = self.loads[donor] - mean * self._capacities[donor]
            ideal_load = min(surplus, missing)
            if donor == receiver or ideal_load <= 0:
                return False
            # The receiver must stay below the donor's present level, or the move gains nothing.
            limit = self.loads[donor] / self._capacities[donor] * CLEARLY_LESS
            fitting = [
                shard
                for shard in self._loaded_shards(donor)
                if (self.loads[receiver] + self.weights[shard]) / receiver_capacity < limit
            ]
            if fitting:
                distances = [abs(self.weights[shard] - ideal_load) for shard in fitting]
                self.give(fitting[distances.index(min(distances))], receiver)
                return True
        return False

    def _swap(self, receiver: int) -> bool:
        """Exchange a shard of the most loaded node for a lighter one, if the loads are uneven."""
        if self.ratio(self.loads) <= UNEVEN:
            return False
        donor = self._largest_first(self.loads)[0]

        def peak(moved_load: float) -> float:
            """Return the higher load per capacity of the two nodes after a swap."""
            return max(
                (self.loads[donor] - moved_load) / self._capacities[donor],
                (self.loads[receiver] + moved_load) / self._capacities[receiver],
            )

        best_pair = None
        lowest_peak = peak(0) * CLEARLY_LESS
        for heavy, light in product(self._loaded_shards(donor), self._loaded_shards(receiver)):
            new_peak = peak(self.weights[heavy] - self.weights[light])
            if new_peak < lowest_peak:
                best_pair = (heavy, light)
                lowest_peak = new_peak
        if best_pair is None:
            return False
        heavy, light = best_pair
        self.give(heavy, receiver)
        self.give(light, donor)
        return True

    def _move_idle(self, receiver: int) -> bool:
        """Move a shard without load from the node with the most; return False if there is none."""
        for donor in self._largest_first(self.counts):
            if donor == receiver:
                return False
            for shard in SPREAD_SHARDS:
                if self.owner[shard] == donor and not self.weights[shard]:
                    self.give(shard, receiver)
                    return True
        return False
