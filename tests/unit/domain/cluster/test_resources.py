"""Work, CPU and memory are balanced separately, and jobs then stay where they are."""

import random
from itertools import pairwise
from typing import NamedTuple

import pytest

from everbell.domain.cluster.placement import NodeCapacity, place
from everbell.domain.cluster.resources import NO_USES, Uses
from support.effort import EFFORT

NODES = [NodeCapacity(id=name, name=name, capacity=10.0) for name in "abc"]
FIRST_OWNERS = place(NODES, {}, ())
JOBS = 30
"""Jobs in a cluster. Each is alone in its shard, whose number is the job's index."""
CLUSTERS = 20 * EFFORT
ROUNDS = 8
"""How often the nodes of a cluster report their loads, and shards are placed again."""
SETTLED_ROUND = 4
EVEN_ENOUGH = 1.25
"""No node should have more than this multiple of the mean of any resource."""


class Load(NamedTuple):
    """What a job needs in an hour."""

    work_s: float
    cpu_s: float
    memory_mib_s: float


COMPUTING = Load(work_s=700, cpu_s=650, memory_mib_s=700 * 10)
LARGE = Load(work_s=700, cpu_s=30, memory_mib_s=700 * 200)
WAITING = Load(work_s=700, cpu_s=1, memory_mib_s=700 * 1)


class Outcome(NamedTuple):
    highest_ratio: float
    """The most that a node has of any resource, as a multiple of the mean."""
    rebalancings: int


def three_kinds(chance):
    """Return jobs that all have the same work, so that only CPU and memory tell them apart."""
    return chance.sample([COMPUTING] * 9 + [LARGE] * 9 + [WAITING] * 12, JOBS)


def moderate(chance):
    """Return jobs with random periods, durations, use of CPU and sizes."""
    work_of_jobs_s = []
    for _ in range(JOBS):
        period_s = chance.uniform(10, 60)
        duration_s = chance.uniform(1, 5)
        work_of_jobs_s.append(3600 / period_s * duration_s)
    jobs = []
    for work_s in work_of_jobs_s:
        cores = chance.random()
        size_mib = chance.uniform(20, 400)
        jobs.append(Load(work_s=work_s, cpu_s=work_s * cores, memory_mib_s=work_s * size_mib))
    return jobs


def measured(amounts, chance):
    """Return amounts by shard, each with an error of up to 5 %."""
    return {shard: amount * chance.uniform(0.95, 1.05) for shard, amount in enumerate(amounts)}


def highest_ratio(amounts, owners):
    sums = dict.fromkeys((node.id for node in NODES), 0.0)
    for shard, amount in enumerate(amounts):
        sums[owners[shard]] += amount
    mean = sum(amounts) / len(NODES)
    return max(sums.values()) / mean


def simulate(jobs, chance, *, knows_uses=True):
    work = [job.work_s for job in jobs]
    cpu = [job.cpu_s for job in jobs]
    memory = [job.memory_mib_s for job in jobs]
    owners_by_round = [FIRST_OWNERS]
    for _ in range(ROUNDS):
        loads = measured(work, chance)
        uses = Uses(cpu=measured(cpu, chance), memory=measured(memory, chance))
        owners = place(NODES, loads, owners_by_round[-1], uses=uses if knows_uses else NO_USES)
        owners_by_round.append(owners)
    settled = owners_by_round[SETTLED_ROUND]
    return Outcome(
        highest_ratio=max(highest_ratio(amounts, settled) for amounts in (work, cpu, memory)),
        rebalancings=sum(before != after for before, after in pairwise(owners_by_round)),
    )


@pytest.mark.parametrize(("draw_jobs", "even_fraction"), [(three_kinds, 1), (moderate, 0.95)])
def test_no_node_has_much_more_of_any_resource(draw_jobs, even_fraction):
    chance = random.Random(1)
    outcomes = [simulate(draw_jobs(chance), chance) for _ in range(CLUSTERS)]
    even = [outcome for outcome in outcomes if outcome.highest_ratio <= EVEN_ENOUGH]
    assert len(even) >= even_fraction * CLUSTERS
    restless = [outcome for outcome in outcomes if outcome.rebalancings > 1]
    assert len(restless) <= 0.05 * CLUSTERS

    # Balancing only the work isn't enough for these jobs, so the checks above prove something.
    by_work = (simulate(draw_jobs(chance), chance, knows_uses=False) for _ in range(CLUSTERS))
    assert any(outcome.highest_ratio > EVEN_ENOUGH for outcome in by_work)


def test_a_resource_that_is_hardly_used_moves_nothing():
    work = dict.fromkeys(range(JOBS), 100.0)
    only_on_a = {shard: 1.0 for shard in work if FIRST_OWNERS[shard] == "a"}
    uses = Uses(cpu=only_on_a, memory=only_on_a)
    assert place(NODES, work, FIRST_OWNERS, uses=uses) == FIRST_OWNERS
