"""Balances several resources at once. Pure.

One combined weight wouldn't do: a node with all computing jobs and a node with all large jobs would
have the same weight.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple


class Uses(NamedTuple):
    """What the jobs of each shard use in an hour: CPU seconds, and peak MiB times seconds."""

    cpu: Mapping[int, float] = {}
    memory: Mapping[int, float] = {}


NO_USES = Uses()
NOTICEABLE = (0.02 * 3600, 16.0 * 3600)
"""A resource counts above 2 % of a core, or 16 MiB, for each node. Below, noise would move jobs."""
UNEVEN = 1.2
"""Shards move if a node has this many times its fair share, and this many times any one shard."""
EVEN = 1.04
MIN_GAIN = 0.05
"""The moves are kept only if they lower that ratio by this much."""
SWEEPS = 8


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
    return Uses(*({row[0]: float(row[at]) for row in rows if row[at]} for at in (1, 2)))


def noticeable(uses: Uses, nodes: int) -> list[Mapping[int, float]]:
    """Return the resources that are used enough to be balanced."""
    pairs = zip(uses, NOTICEABLE, strict=True)
    return [amounts for amounts, least in pairs if sum(amounts.values()) > least * nodes]


def moves(
    capacities: Sequence[float], owners: Sequence[int], resources: Sequence[Mapping[int, float]]
) -> dict[int, int]:
    """Return new owners for some shards. Nodes are given by their index in ``capacities``.

    Each shard in turn, the heaviest first, goes where it adds least to the sum of squared loads.
    """
    totals = [sum(amounts.values()) or 1.0 for amounts in resources]
    fair = [capacity / sum(capacities) for capacity in capacities]
    shares = {
        shard: [of.get(shard, 0.0) / total for of, total in zip(resources, totals, strict=True)]
        for shard in sorted({shard for amounts in resources for shard in amounts})
    }
    largest: list[float] = [max(column) for column in zip(*shares.values(), strict=True)]
    loads = [[0.0] * len(resources) for _ in capacities]

    def add(node: int, shard: int, sign: int) -> None:
        loads[node] = [a + sign * b for a, b in zip(loads[node], shares[shard], strict=True)]

    def cost(node: int, shard: int) -> float:
        pairs = zip(loads[node], shares[shard], strict=True)
        return sum(share * (2 * load + share) for load, share in pairs) / fair[node]

    def unevenness() -> float:
        return max(
            load / max(part, least)
            for of_node, part in zip(loads, fair, strict=True)
            for load, least in zip(of_node, largest, strict=True)
        )

    for shard in shares:
        add(owners[shard], shard, 1)
    if (before := unevenness()) <= UNEVEN:
        return {}
    moved: dict[int, int] = {}
    unmoved, ratio = 0, before
    for shard in sorted(shares, key=lambda shard: -sum(shares[shard])) * SWEEPS:
        owner = moved.get(shard, owners[shard])
        add(owner, shard, -1)
        lowest, best = min((cost(node, shard), node) for node in range(len(fair)))
        best = best if lowest < cost(owner, shard) * (1 - 1e-9) else owner
        add(best, shard, 1)
        unmoved += 1
        if best != owner:
            moved[shard], unmoved, ratio = best, 0, unevenness()
        if unmoved == len(shares) or ratio <= EVEN:
            break
    return moved if ratio <= before - MIN_GAIN else {}
