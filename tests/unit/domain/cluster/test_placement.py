"""Placement: even, steady, and the same for all who compute it."""

from __future__ import annotations

import math
import random
from collections import Counter, defaultdict
from itertools import pairwise

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from everbell.domain.cluster.placement import (
    MIN_DURATION_S,
    SHARDS,
    UNEVEN,
    UNKNOWN_S,
    NodeCapacity,
    capacities_of,
    capacity,
    place,
    ratio,
    shard_of,
    spread,
    weight,
)
from everbell.domain.job import US
from everbell.domain.records import Node
from support.effort import EFFORT

pytestmark = pytest.mark.slow

NOW = 1_700_000_000 * US
NEEDS_A_SWAP = 345
THREE = [NodeCapacity(id=f"n{i}", name=f"name{i}", capacity=10.0) for i in range(3)]

PERIODS = (1, 2, 5, 10, 15, 30, 60, 60, 300, 600, 900, 3600, 3600, 86_400)
SECONDS = (0.001, 0.01, 0.05, 0.2, 0.5, 1.0, 3.0, 10.0, 30.0)


def node(**changes: object) -> Node:
    base = Node(
        id="a",
        name="one",
        host="h",
        pid=1,
        version="1",
        started_us=NOW - 60 * US,
        heartbeat_us=NOW - US,
        lease_until_us=NOW + 5 * US,
        state="up",
        workers=100,
        running=0,
        queued=0,
        rss_bytes=1,
        cpu_percent=0.0,
        cores=4,
        machine_cpu=10.0,
        memory_total_bytes=1000,
        memory_free_bytes=600,
    )
    return msgspec.structs.replace(base, **changes)


def mixed(seed: int, jobs: int = 100) -> dict[int, float]:
    """Jobs as people have them: many small ones, some long, none heavier than a fair share."""
    chance = random.Random(seed)
    weights: list[float] = []
    while len(weights) < jobs:
        period, seconds = chance.choice(PERIODS), chance.choice(SECONDS)
        if seconds <= period:
            weights.append(weight(period, seconds))
    first = chance.randrange(10_000)
    loads: defaultdict[int, float] = defaultdict(float)
    for number, one in enumerate(weights):
        loads[shard_of(first + number)] += one
    return dict(loads)


def moved(before: tuple[str, ...], after: tuple[str, ...]) -> list[int]:
    return [shard for shard in range(SHARDS) if before[shard] != after[shard]]


@pytest.mark.parametrize(
    ("period_s", "mean_s", "expected"),
    [
        (3600.0, 10.0, 10.0),
        (60.0, 2.0, 120.0),
        (1.0, None, 3600 * UNKNOWN_S),
        (1.0, 0.0001, 3600 * MIN_DURATION_S),
        (0.0, 1.0, 3_600_000.0),
    ],
)
def test_weight_is_seconds_of_work_an_hour(
    period_s: float, mean_s: float | None, expected: float
) -> None:
    assert weight(period_s, mean_s) == pytest.approx(expected)


def test_frequency_alone_counts() -> None:
    assert weight(1, 0.0) == pytest.approx(60 * weight(60, 0.0))


@pytest.mark.parametrize(
    "changes",
    [
        {"state": "draining"},
        {"state": "throttled"},
        {"state": "dead"},
        {"state": "left"},
        {"drained": "kernel update"},
        {"roles": ("worker", "api")},
    ],
)
def test_nodes_that_take_nothing_have_no_capacity(changes: dict[str, object]) -> None:
    assert capacity(node(**changes)) == 0


def test_capacity_grows_with_workers_cores_idle_and_memory() -> None:
    base = capacity(node())
    assert base == pytest.approx(20.0)
    assert capacity(node(workers=400)) == pytest.approx(2 * base)
    assert capacity(node(cores=16)) == pytest.approx(2 * base)
    assert capacity(node(machine_cpu=95.0)) < capacity(node(machine_cpu=80.0)) < base
    assert capacity(node(memory_free_bytes=10)) < capacity(node(memory_free_bytes=100)) < base
    assert capacity(node(memory_total_bytes=0, memory_free_bytes=0)) == base


def test_noise_changes_no_capacity() -> None:
    quiet = {capacity(node(machine_cpu=cpu)) for cpu in (0.0, 3.0, 17.0, 33.0, 49.0)}
    assert len(quiet) == 1
    assert len({capacity(node(memory_free_bytes=free)) for free in (300, 500, 900)}) == 1


def test_a_killed_node_makes_room_for_its_successor_before_its_lease_is_over() -> None:
    old = node(id="old", started_us=NOW - 60 * US, heartbeat_us=NOW - 3 * US)
    new = node(id="new", started_us=NOW - US)
    assert [(it.id, it.capacity > 0) for it in capacities_of([new, old], NOW)] == [
        ("new", True),
        ("old", False),
    ]
    twin = msgspec.structs.replace(old, heartbeat_us=NOW)
    assert all(it.capacity > 0 for it in capacities_of([new, twin], NOW))


def test_a_node_whose_lease_is_over_has_no_capacity() -> None:
    assert capacities_of([node(lease_until_us=NOW - 1)], NOW)[0].capacity == 0


def test_no_shard_has_an_owner_without_capacity() -> None:
    assert place([], {}, ()) == ()
    assert place([NodeCapacity(id="a", name="a", capacity=0)], {1: 2.0}, ("a",) * SHARDS) == ()


def test_one_node_owns_all() -> None:
    assert set(place(THREE[:1], mixed(1), ())) == {"n0"}


@pytest.mark.parametrize("seed", sorted({*range(40 * EFFORT), NEEDS_A_SWAP}))
def test_hundred_mixed_jobs_on_three_nodes_are_even_as_far_as_jobs_can_be_divided(
    seed: int,
) -> None:
    """At most 1.3; a job that alone is heavier than a fair share has a node for itself."""
    loads = mixed(seed)
    owners: tuple[str, ...] = ()
    for count in (1, 2, 3):  # as nodes come in practice: one after the other
        owners = place(THREE[:count], loads, owners)
    owners = place(THREE, loads, owners)
    fair = sum(loads.values()) / 3
    if max(loads.values()) <= fair:
        assert ratio(THREE, loads, owners) <= 1.3
    else:
        heaviest = max(load for _, load in spread(THREE, loads, owners).values())
        assert heaviest == pytest.approx(max(loads.values()))


SOME_LOADS = st.dictionaries(
    st.integers(0, SHARDS - 1), st.floats(0.01, 10_000), min_size=0, max_size=120
)
SOME_NODES = st.lists(st.floats(0.5, 50), min_size=1, max_size=6).map(
    lambda sizes: [NodeCapacity(id=f"n{i}", name=f"m{i}", capacity=s) for i, s in enumerate(sizes)]
)


def equal(count: int) -> list[NodeCapacity]:
    return [NodeCapacity(id=f"n{i}", name=f"m{i}", capacity=8.0) for i in range(count)]


@settings(deadline=None, max_examples=30 * EFFORT)
@given(count=st.integers(2, 6), loads=SOME_LOADS)
def test_equal_nodes_are_even_up_to_the_lightest_shard_of_the_most_loaded(
    count: int, loads: dict[int, float]
) -> None:
    nodes = equal(count)
    owners = place(nodes, loads, ())
    owners = place(nodes, loads, owners)
    have = spread(nodes, loads, owners)
    most = max(have, key=lambda it: have[it][1])
    least = min(load for _, load in have.values())
    lightest = min((load for s, load in loads.items() if owners[s] == most), default=0.0)
    mean = sum(loads.values()) / count
    bound = max(lightest, 0.05 * mean, (UNEVEN - 1) * least)
    assert have[most][1] - least <= bound + 1e-6


@settings(deadline=None, max_examples=30 * EFFORT)
@given(nodes=SOME_NODES, loads=SOME_LOADS)
def test_the_same_input_gives_the_same_owners_and_again_nothing_moves(
    nodes: list[NodeCapacity], loads: dict[int, float]
) -> None:
    owners = place(nodes, loads, ())
    assert owners == place(list(reversed(nodes)), dict(reversed(loads.items())), ())
    assert len(owners) == SHARDS
    assert set(owners) <= {it.id for it in nodes}
    settled = place(nodes, loads, owners)
    for _ in range(3):
        again = place(nodes, loads, settled)
        assert again == settled
        settled = again


@settings(deadline=None, max_examples=30 * EFFORT)
@given(nodes=SOME_NODES, size=st.floats(0.5, 50), loads=SOME_LOADS)
def test_a_node_that_comes_gets_at_most_its_fair_share_and_others_trade_nothing(
    nodes: list[NodeCapacity], size: float, loads: dict[int, float]
) -> None:
    before = place(nodes, loads, ())
    more = [*nodes, NodeCapacity(id="new", name="new", capacity=size)]
    after = place(more, loads, before)
    changed = moved(before, after)
    assert all(after[shard] == "new" for shard in changed)
    fair = SHARDS * size / sum(it.capacity for it in more)
    assert len(changed) <= math.floor(fair)
    assert len(changed) >= math.floor(fair) - len(loads)


@settings(deadline=None, max_examples=30 * EFFORT)
@given(count=st.integers(2, 6), loads=SOME_LOADS, gone=st.integers(0, 5))
def test_a_node_that_goes_moves_only_its_own_shards(
    count: int, loads: dict[int, float], gone: int
) -> None:
    nodes = equal(count)
    before = place(nodes, loads, ())
    lost = nodes[gone % count].id
    after = place([it for it in nodes if it.id != lost], loads, before)
    assert lost not in after
    assert all(before[shard] == lost for shard in moved(before, after))


@settings(deadline=None, max_examples=20 * EFFORT)
@given(loads=SOME_LOADS, noise=st.randoms(use_true_random=False))
def test_small_changes_of_load_move_nothing(loads: dict[int, float], noise: random.Random) -> None:
    nodes = equal(3)
    owners = place(nodes, loads, ())
    owners = place(nodes, loads, owners)
    if ratio(nodes, loads, owners) > 1.05:
        return
    shaken = {shard: load * noise.uniform(0.95, 1.05) for shard, load in loads.items()}
    assert place(nodes, shaken, owners) == owners


def test_a_restarted_node_gets_its_shards_back() -> None:
    loads = mixed(5)
    before = place(THREE, loads, ())
    reborn = NodeCapacity(id="n9", name="name1", capacity=10.0)
    dead = NodeCapacity(id="n1", name="name1", capacity=0.0)
    after = place([THREE[0], dead, THREE[2], reborn], loads, before)
    assert after == tuple("n9" if owner == "n1" else owner for owner in before)


def test_a_node_gets_its_shards_back_after_a_longer_absence() -> None:
    loads = mixed(6)
    before = place(THREE, loads, ())
    without = place([THREE[0], THREE[2]], loads, before)
    homes = {shard: "name1" for shard, owner in enumerate(before) if owner == "n1"}
    reborn = NodeCapacity(id="n9", name="name1", capacity=10.0)
    after = place([THREE[0], THREE[2], reborn], loads, without, homes)
    back = sum(1 for shard in homes if after[shard] == "n9")
    assert back >= 0.97 * len(homes)
    assert ratio([THREE[0], THREE[2], reborn], loads, after) <= 1.3


def test_capacity_decides_the_parts() -> None:
    nodes = [
        NodeCapacity(id="a", name="a", capacity=10),
        NodeCapacity(id="b", name="b", capacity=30),
    ]
    loads = dict.fromkeys(range(400), 1.0)
    owners = place(nodes, loads, ())
    have = spread(nodes, loads, owners)
    assert [have["a"][0], have["b"][0]] == [256, 768]
    assert have["a"][1] == pytest.approx(100, abs=2)


def test_new_load_on_one_node_is_spread_when_it_is_uneven_enough() -> None:
    nodes = equal(3)
    owners = place(nodes, {}, ())
    mine = [shard for shard, owner in enumerate(owners) if owner == "n0"][:30]
    loads = dict.fromkeys(mine, 10.0)
    after = place(nodes, loads, owners)
    assert ratio(nodes, loads, after) <= 1.1
    assert len(moved(owners, after)) <= 20
    assert set(Counter(after).values()) <= set(range(300, 400))


def test_one_heavy_job_moves_nothing() -> None:
    nodes = equal(3)
    owners = place(nodes, {}, ())
    assert place(nodes, {7: 1e6}, owners) == owners


def test_shards_without_load_are_assigned_by_count() -> None:
    counts = Counter(place(equal(3), {}, ()))
    assert max(counts.values()) - min(counts.values()) <= 1


def test_many_nodes_one_after_the_other_stay_even() -> None:
    loads = mixed(11, jobs=2000)
    nodes = equal(12)
    owners: tuple[str, ...] = ()
    for count in range(1, 13):
        owners = place(nodes[:count], loads, owners)
    for _ in range(3):
        owners = place(nodes, loads, owners)
    assert ratio(nodes, loads, owners) <= 1.3
    steps = [place(nodes, loads, owners), owners]
    assert all(one == two for one, two in pairwise(steps))


def test_nodes_of_one_host_share_what_they_measured_and_a_new_one_believes_the_others() -> None:
    old = node(id="a", name="a", machine_cpu=96.0)
    other = node(id="b", name="b", machine_cpu=88.0)
    new = node(id="c", name="c", machine_cpu=0.0, started_us=NOW - US // 2, heartbeat_us=NOW)
    far = node(id="d", name="d", host="far", machine_cpu=0.0)
    dead = node(id="e", name="e", state="dead", machine_cpu=0.0)
    found = {it.id: it.capacity for it in capacities_of([old, other, new, far, dead], NOW)}
    assert found["a"] == found["b"]
    assert found["b"] == found["c"]
    assert found["c"] == capacity(node(machine_cpu=92.0))
    assert found["d"] == capacity(node(machine_cpu=0.0))
    assert found["e"] == 0


def test_nodes_that_all_just_started_are_equal_whatever_they_measured() -> None:
    young = {"started_us": NOW - US // 2, "heartbeat_us": NOW}
    nodes = [
        node(id=name, name=name, machine_cpu=cpu, **young)
        for name, cpu in (("a", 0.0), ("b", 50.0), ("c", 100.0))
    ]
    assert {it.capacity for it in capacities_of(nodes, NOW)} == {capacity(node(machine_cpu=0.0))}
    short = node(machine_cpu=100.0, memory_free_bytes=1, **young)
    assert capacities_of([short], NOW)[0].capacity < capacity(node())


def test_jobs_that_are_new_are_on_all_nodes_although_these_came_one_after_the_other() -> None:
    owners: tuple[str, ...] = ()
    for count in range(1, 6):
        owners = place(equal(count), {}, owners)
        for first in (0, 1, 500):
            found = Counter(owners[first : first + 30 * count])
            assert max(found.values()) <= 30 * 1.5, (count, first, found)
            assert min(found.values()) >= 30 * 0.5, (count, first, found)
