"""Balances the work, CPU and memory of nodes at once, by moving shards between them. Pure.

A *shard* is a fixed group of jobs that is assigned to a node as a whole. Each shard needs some of
each *resource*: seconds of work (its *weight*), and its two *uses*, CPU and memory.
``placement.py`` calls ``moves`` when the uses are large enough to matter.

One combined weight wouldn't do: a node with all computing jobs and a node with all large jobs would
have the same weight.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple


class Uses(NamedTuple):
    """What the jobs of each shard use in an hour: CPU seconds, and peak MiB times seconds."""

    cpu: Mapping[int, float] = {}
    memory: Mapping[int, float] = {}


NO_USES = Uses()
NOTICEABLE_CPU_S = 0.02 * 3600
NOTICEABLE_MIB_S = 16.0 * 3600
"""A resource counts above 2 % of a core, or 16 MiB, for each node. Below, noise would move jobs."""
UNEVEN = 1.2
"""Shards move if a node has this many times its fair share, and this many times any one shard."""
EVEN = 1.04
"""Moving stops at this ratio."""
MIN_GAIN = 0.05
"""The moves are kept only if they lower that ratio by this much."""
SWEEPS = 8
"""How many times each shard is considered, at most."""
CLEARLY_LESS = 1 - 1e-9
"""A number times this factor is less by more than a rounding error."""


def load_rows(
    loads: Mapping[int, float], uses: Uses
) -> list[tuple[int, float, float | None, float | None]]:
    """Return each shard with its weight, CPU and memory, sorted."""
    return [
        (shard, loads[shard], uses.cpu.get(shard), uses.memory.get(shard))
        for shard in sorted(loads)
    ]


def uses_in(rows: Sequence[Any]) -> Uses:
    """Return the uses in rows of a shard, its CPU and its memory."""
    cpu = {row[0]: float(row[1]) for row in rows if row[1]}
    memory = {row[0]: float(row[2]) for row in rows if row[2]}
    return Uses(cpu=cpu, memory=memory)


def noticeable(uses: Uses, nodes: int) -> list[Mapping[int, float]]:
    """Return the resources that are used enough to be balanced among this many nodes."""
    resources = []
    if sum(uses.cpu.values()) > NOTICEABLE_CPU_S * nodes:
        resources.append(uses.cpu)
    if sum(uses.memory.values()) > NOTICEABLE_MIB_S * nodes:
        resources.append(uses.memory)
    return resources


def moves(
    capacities: Sequence[float], owners: Sequence[int], resources: Sequence[Mapping[int, float]]
) -> dict[int, int]:
    """Return new owners for some shards. Nodes are given by their index in ``capacities``.

    ``owners`` has the node of each shard, and each of ``resources`` an amount by shard. Each shard
    in turn, the heaviest first, goes where it adds least to the sum of squared loads.
    """
    loads = _Loads(capacities, resources)
    for shard in loads.of_shard:
        loads.add(owners[shard], shard)
    first_ratio = loads.unevenness()
    if first_ratio <= UNEVEN:
        return {}

    heaviest_first = sorted(loads.of_shard, key=lambda shard: -sum(loads.of_shard[shard]))
    new_owners: dict[int, int] = {}
    ratio = first_ratio
    tries_since_move = 0
    for shard in heaviest_first * SWEEPS:
        owner = new_owners.get(shard, owners[shard])
        loads.remove(owner, shard)
        best = loads.best_node(shard, owner)
        loads.add(best, shard)
        if best == owner:
            tries_since_move += 1
        else:
            new_owners[shard] = best
            tries_since_move = 0
            ratio = loads.unevenness()
        has_tried_all = tries_since_move == len(heaviest_first)
        if has_tried_all or ratio <= EVEN:
            break
    return new_owners if ratio <= first_ratio - MIN_GAIN else {}


class _Loads:
    """The loads of shards and nodes.

    A load is a list with one number for each resource: a fraction of that resource's total. So
    resources with different units can be compared.
    """

    def __init__(
        self, capacities: Sequence[float], resources: Sequence[Mapping[int, float]]
    ) -> None:
        totals = [sum(amounts.values()) or 1.0 for amounts in resources]
        shards = sorted({shard for amounts in resources for shard in amounts})
        self.of_shard: dict[int, list[float]] = {}
        for shard in shards:
            pairs = zip(resources, totals, strict=True)
            self.of_shard[shard] = [amounts.get(shard, 0.0) / total for amounts, total in pairs]
        by_resource = zip(*self.of_shard.values(), strict=True)
        self._largest_shard: list[float] = [max(fractions) for fractions in by_resource]
        self._of_node = [[0.0] * len(resources) for _ in capacities]
        self._fair_shares = [capacity / sum(capacities) for capacity in capacities]

    def add(self, node: int, shard: int) -> None:
        for resource, fraction in enumerate(self.of_shard[shard]):
            self._of_node[node][resource] += fraction

    def remove(self, node: int, shard: int) -> None:
        for resource, fraction in enumerate(self.of_shard[shard]):
            self._of_node[node][resource] -= fraction

    def best_node(self, shard: int, owner: int) -> int:
        """Return where a shard that no node has costs least. Its last ``owner`` wins a tie."""
        costs = [self._cost(node, shard) for node in range(len(self._of_node))]
        lowest = min(costs)
        return costs.index(lowest) if lowest < costs[owner] * CLEARLY_LESS else owner

    def _cost(self, node: int, shard: int) -> float:
        """Return how much a shard would add to a node's squared loads, per fair share."""
        pairs = zip(self._of_node[node], self.of_shard[shard], strict=True)
        # That is (load + added) ** 2 - load ** 2.
        increase = sum(added * (2 * load + added) for load, added in pairs)
        return increase / self._fair_shares[node]

    def unevenness(self) -> float:
        """Return the highest load of any node and resource, as a multiple of what is fair.

        A shard can't be divided, so the largest one counts as fair too.
        """
        ratios = []
        for node_loads, fair_share in zip(self._of_node, self._fair_shares, strict=True):
            for load, largest in zip(node_loads, self._largest_shard, strict=True):
                ratios.append(load / max(fair_share, largest))
        return max(ratios)
