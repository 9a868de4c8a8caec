"""Work, CPU and memory are balanced separately, and jobs then stay where they are."""

import random
from itertools import pairwise

import pytest

from everbell.domain.cluster.placement import NodeCapacity, place
from everbell.domain.cluster.resources import NO_USES, Uses
from support.effort import EFFORT

NODES = [NodeCapacity(id=name, name=name, capacity=10.0) for name in "abc"]
FIRST = place(NODES, {}, ())
SETS = 20 * EFFORT


def three_kinds(chance):
    return chance.sample([(700, 650, 7e3)] * 9 + [(700, 30, 14e4)] * 9 + [(700, 1, 700)] * 12, 30)


def moderate(chance):
    hours = [3600 / chance.uniform(10, 60) * chance.uniform(1, 5) for _ in range(30)]
    return [(work, work * chance.random(), work * chance.uniform(20, 400)) for work in hours]


def outcome(jobs, chance, *, knows_uses=True):
    """Return the highest load as a multiple of the mean, and how often jobs were moved."""
    history = [FIRST]
    for _ in range(8):
        work, *uses = (
            {shard: amount * chance.uniform(0.95, 1.05) for shard, amount in enumerate(column)}
            for column in zip(*jobs, strict=True)
        )
        history.append(
            place(NODES, work, history[-1], None, Uses(*uses) if knows_uses else NO_USES)
        )
    ratios = [
        3
        * sum(load for shard, load in enumerate(column) if history[4][shard] == node)
        / sum(column)
        for column in zip(*jobs, strict=True)
        for node in "abc"
    ]
    return max(ratios), sum(before != after for before, after in pairwise(history))


@pytest.mark.parametrize(("draw", "share"), [(three_kinds, 1), (moderate, 0.95)])
def test_no_node_has_much_more_of_any_resource(draw, share):
    chance = random.Random(1)
    outcomes = [outcome(draw(chance), chance) for _ in range(SETS)]
    assert sum(ratio <= 1.25 for ratio, _ in outcomes) >= share * SETS
    assert sum(rebalancings > 1 for _, rebalancings in outcomes) <= 0.05 * SETS
    assert any(outcome(draw(chance), chance, knows_uses=False)[0] > 1.25 for _ in range(SETS))


def test_a_resource_that_is_hardly_used_moves_nothing():
    work = dict.fromkeys(range(30), 100.0)
    on_a = {shard: 1.0 for shard in work if FIRST[shard] == "a"}
    assert place(NODES, work, FIRST, None, Uses(on_a, on_a)) == FIRST
