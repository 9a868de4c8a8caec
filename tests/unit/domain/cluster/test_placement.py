"""Placement: even, steady, and the same for all who compute it.

Jobs are grouped into 1,024 shards, by their id. `loads` has the work of each shard, and `owners`
the id of its node. `place` makes the next owners from the previous ones. It only rebalances in a
call in which no node has joined or left. `ratio` divides the highest load of a node by the lowest.
"""

import math
import random
from collections import Counter, defaultdict

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from everbell.domain.cluster.node import Node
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
    weight,
)
from everbell.domain.times import US
from support.effort import EFFORT

pytestmark = pytest.mark.slow

NOW = 1_700_000_000 * US
JUST_STARTED = {"started_us": NOW - US // 2, "heartbeat_us": NOW}
NO_OWNERS = ()
EVEN_ENOUGH = 1.3
SEED_THAT_NEEDS_A_SWAP = 345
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


def equal_nodes(count: int) -> list[NodeCapacity]:
    return [NodeCapacity(id=f"n{i}", name=f"m{i}", capacity=8.0) for i in range(count)]


def mixed_loads(seed: int, jobs: int = 100) -> dict[int, float]:
    """Return the loads of jobs as people have them: many small ones, and some long ones."""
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


def place_and_rebalance(nodes, loads):
    return place(nodes, loads, place(nodes, loads, NO_OWNERS))


def join_one_by_one(nodes, loads):
    owners = NO_OWNERS
    for count in range(1, len(nodes) + 1):
        owners = place(nodes[:count], loads, owners)
    return owners


def spread(nodes, loads, owners):
    """Return how many shards each node with capacity owns, and their load."""
    shares = {}
    for node in nodes:
        if node.capacity > 0:
            owned = [shard for shard, owner in enumerate(owners) if owner == node.id]
            shares[node.id] = (len(owned), sum(loads.get(shard, 0.0) for shard in owned))
    return shares


def load_by_node(nodes, loads, owners):
    return {node_id: load for node_id, (_, load) in spread(nodes, loads, owners).items()}


def capacity_by_node(*nodes):
    return {entry.id: entry.capacity for entry in capacities_of(nodes, NOW)}


def moved_shards(before, after):
    return [shard for shard in range(SHARDS) if before[shard] != after[shard]]


# --- weights and capacities -----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("period_s", "mean_s", "expected"),
    [
        pytest.param(3600.0, 10.0, 10.0, id="hourly"),
        pytest.param(60.0, 2.0, 120.0, id="every minute"),
        pytest.param(1.0, None, 3600 * UNKNOWN_S, id="an unknown duration"),
        pytest.param(1.0, 0.0001, 3600 * MIN_DURATION_S, id="a very short duration"),
        pytest.param(0.0, 1.0, 3_600_000.0, id="a period counts as at least 1 ms"),
    ],
)
def test_weight_is_seconds_of_work_an_hour(period_s, mean_s, expected) -> None:
    assert weight(period_s, mean_s) == pytest.approx(expected)


def test_runs_that_take_no_time_weigh_by_their_frequency() -> None:
    assert weight(period_s=1, mean_s=0.0) == pytest.approx(60 * weight(period_s=60, mean_s=0.0))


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


def test_capacity_is_the_square_root_of_workers_times_cores() -> None:
    assert capacity(node(workers=100, cores=4)) == pytest.approx(20.0)
    assert capacity(node(workers=400, cores=4)) == pytest.approx(40.0)
    assert capacity(node(workers=100, cores=16)) == pytest.approx(40.0)


def test_capacity_shrinks_with_a_busy_cpu_or_little_memory_but_not_with_unknown_memory() -> None:
    usual = capacity(node())

    assert capacity(node(machine_cpu=95.0)) < capacity(node(machine_cpu=80.0)) < usual
    assert capacity(node(memory_free_bytes=10)) < capacity(node(memory_free_bytes=100)) < usual
    assert capacity(node(memory_total_bytes=0, memory_free_bytes=0)) == usual


def test_noise_changes_no_capacity() -> None:
    with_any_cpu = {capacity(node(machine_cpu=cpu)) for cpu in (0.0, 3.0, 17.0, 33.0, 49.0)}
    with_any_memory = {capacity(node(memory_free_bytes=free)) for free in (300, 500, 900)}

    assert len(with_any_cpu) == 1
    assert len(with_any_memory) == 1


def test_a_killed_node_makes_room_for_its_successor_before_its_lease_is_over() -> None:
    killed = node(id="old", name="one", heartbeat_us=NOW - 3 * US)
    successor = node(id="new", name="one", started_us=NOW - US)

    capacities = capacity_by_node(successor, killed)

    assert list(capacities) == ["new", "old"]
    assert capacities["new"] > 0
    assert capacities["old"] == 0


def test_a_node_that_still_sends_heartbeats_keeps_its_capacity_beside_one_of_its_name() -> None:
    older = node(id="old", name="one", heartbeat_us=NOW)
    newer = node(id="new", name="one", started_us=NOW - US)

    capacities = capacity_by_node(newer, older)

    assert capacities["new"] > 0
    assert capacities["old"] > 0


def test_a_node_whose_lease_is_over_has_no_capacity() -> None:
    assert capacity_by_node(node(id="a", lease_until_us=NOW - 1)) == {"a": 0}


def test_nodes_of_one_host_use_the_mean_cpu_of_those_that_are_up_and_not_just_started() -> None:
    capacities = capacity_by_node(
        node(id="a", name="a", machine_cpu=96.0),
        node(id="b", name="b", machine_cpu=88.0),
        node(id="new", name="new", machine_cpu=0.0, **JUST_STARTED),
        node(id="far", name="far", host="far", machine_cpu=0.0),
        node(id="dead", name="dead", state="dead", machine_cpu=0.0),
    )

    at_mean = capacity(node(machine_cpu=92.0))
    when_idle = capacity(node(machine_cpu=0.0))
    assert capacities == {"a": at_mean, "b": at_mean, "new": at_mean, "far": when_idle, "dead": 0}


def test_nodes_that_all_just_started_count_as_idle_whatever_they_measured() -> None:
    capacities = capacity_by_node(
        node(id="a", name="a", machine_cpu=0.0, **JUST_STARTED),
        node(id="b", name="b", machine_cpu=50.0, **JUST_STARTED),
        node(id="c", name="c", machine_cpu=100.0, **JUST_STARTED),
    )

    when_idle = capacity(node(machine_cpu=0.0))
    assert capacities == {"a": when_idle, "b": when_idle, "c": when_idle}


def test_a_lack_of_memory_counts_even_for_a_node_that_just_started() -> None:
    short = node(id="a", machine_cpu=100.0, memory_free_bytes=1, **JUST_STARTED)

    assert capacity_by_node(short)["a"] < capacity(node())


# --- owners ---------------------------------------------------------------------------------------


def test_no_shard_has_an_owner_without_capacity() -> None:
    without_capacity = NodeCapacity(id="a", name="a", capacity=0)

    assert place([], loads={}, previous=NO_OWNERS) == NO_OWNERS
    assert place([without_capacity], loads={1: 2.0}, previous=("a",) * SHARDS) == NO_OWNERS


def test_one_node_owns_all() -> None:
    owners = place(THREE[:1], mixed_loads(seed=1), NO_OWNERS)

    assert set(owners) == {"n0"}


@pytest.mark.parametrize("seed", sorted({*range(40 * EFFORT), SEED_THAT_NEEDS_A_SWAP}))
def test_hundred_mixed_jobs_on_three_nodes_are_even_as_far_as_jobs_can_be_divided(seed) -> None:
    loads = mixed_loads(seed)
    heaviest_job, fair_share = max(loads.values()), sum(loads.values()) / 3

    owners = place(THREE, loads, join_one_by_one(THREE, loads))

    if heaviest_job <= fair_share:
        assert ratio(THREE, loads, owners) <= EVEN_ENOUGH
    else:  # that job has a node for itself
        busiest_load = max(load_by_node(THREE, loads, owners).values())
        assert busiest_load == pytest.approx(heaviest_job)


SOME_LOADS = st.dictionaries(
    st.integers(0, SHARDS - 1), st.floats(0.01, 10_000), min_size=0, max_size=120
)
SOME_NODES = st.lists(st.floats(0.5, 50), min_size=1, max_size=6).map(
    lambda sizes: [NodeCapacity(id=f"n{i}", name=f"m{i}", capacity=s) for i, s in enumerate(sizes)]
)


@settings(deadline=None, max_examples=30 * EFFORT)
@given(count=st.integers(2, 6), loads=SOME_LOADS)
def test_equal_nodes_only_differ_by_a_gap_that_is_not_worth_a_move(count, loads) -> None:
    nodes = equal_nodes(count)

    owners = place_and_rebalance(nodes, loads)

    node_loads = load_by_node(nodes, loads, owners)
    busiest = max(node_loads, key=node_loads.get)
    lowest_load = min(node_loads.values())
    gap = node_loads[busiest] - lowest_load
    # A gap may stay for three reasons: the busiest node has no lighter shard to give, moves would
    # gain less than 5 % of the mean load, or the ratio is within `UNEVEN`.
    shards_of_busiest = [load for shard, load in loads.items() if owners[shard] == busiest]
    lightest_shard = min(shards_of_busiest, default=0.0)
    least_gain = 0.05 * (sum(loads.values()) / count)
    tolerated = (UNEVEN - 1) * lowest_load
    rounding = 1e-6
    assert gap <= max(lightest_shard, least_gain, tolerated) + rounding


@settings(deadline=None, max_examples=30 * EFFORT)
@given(nodes=SOME_NODES, loads=SOME_LOADS)
def test_the_same_input_gives_the_same_owners_and_again_nothing_moves(nodes, loads) -> None:
    node_ids = {entry.id for entry in nodes}

    # Each shard gets one of the nodes, in whichever order nodes and loads are given.
    owners = place(nodes, loads, NO_OWNERS)
    from_reversed_input = place(nodes[::-1], dict(reversed(loads.items())), NO_OWNERS)
    assert from_reversed_input == owners
    assert len(owners) == SHARDS
    assert set(owners) <= node_ids

    # After one rebalancing, further calls move nothing.
    settled = place(nodes, loads, owners)
    for _ in range(3):
        assert place(nodes, loads, settled) == settled


@settings(deadline=None, max_examples=30 * EFFORT)
@given(nodes=SOME_NODES, size=st.floats(0.5, 50), loads=SOME_LOADS)
def test_a_new_node_gets_at_most_its_fair_share_and_others_trade_nothing(nodes, size, loads):
    before = place(nodes, loads, NO_OWNERS)
    with_new = [*nodes, NodeCapacity(id="new", name="new", capacity=size)]
    fair_count = math.floor(SHARDS * size / sum(entry.capacity for entry in with_new))

    after = place(with_new, loads, before)

    moved = moved_shards(before, after)
    receivers = {after[shard] for shard in moved}
    assert receivers <= {"new"}
    assert len(moved) <= fair_count
    assert len(moved) >= fair_count - len(loads)  # only shards with a load may be unfit to move


@settings(deadline=None, max_examples=30 * EFFORT)
@given(count=st.integers(2, 6), loads=SOME_LOADS, index=st.integers(0, 5))
def test_a_node_that_leaves_moves_only_its_own_shards(count, loads, index) -> None:
    nodes = equal_nodes(count)
    before = place(nodes, loads, NO_OWNERS)

    gone = nodes.pop(index % count)
    after = place(nodes, loads, before)

    donors = {before[shard] for shard in moved_shards(before, after)}
    assert gone.id not in after
    assert donors <= {gone.id}


@settings(deadline=None, max_examples=20 * EFFORT)
@given(loads=SOME_LOADS, noise=st.randoms(use_true_random=False))
def test_small_changes_of_load_move_nothing(loads: dict[int, float], noise: random.Random) -> None:
    nodes = equal_nodes(3)
    owners = place_and_rebalance(nodes, loads)
    if ratio(nodes, loads, owners) > 1.05:
        return  # noise could lift such a ratio above `UNEVEN`

    with_noise = {shard: load * noise.uniform(0.95, 1.05) for shard, load in loads.items()}

    assert place(nodes, with_noise, owners) == owners


def test_a_restarted_node_gets_its_shards_back() -> None:
    loads = mixed_loads(seed=5)
    before = place(THREE, loads, NO_OWNERS)
    dead = NodeCapacity(id="n1", name="name1", capacity=0.0)
    restarted = NodeCapacity(id="n9", name="name1", capacity=10.0)

    after = place([THREE[0], dead, THREE[2], restarted], loads, before)

    n9_instead_of_n1 = tuple("n9" if owner == "n1" else owner for owner in before)
    assert after == n9_instead_of_n1


def test_a_node_gets_nearly_all_its_shards_back_after_a_longer_absence() -> None:
    loads = mixed_loads(seed=6)
    others = [THREE[0], THREE[2]]
    before = place(THREE, loads, NO_OWNERS)
    during_absence = place(others, loads, before)
    homes = {shard: "name1" for shard, owner in enumerate(before) if owner == "n1"}
    nodes = [*others, NodeCapacity(id="n9", name="name1", capacity=10.0)]

    after = place(nodes, loads, during_absence, homes)

    returned = [shard for shard in homes if after[shard] == "n9"]
    assert len(returned) >= 0.97 * len(homes)
    assert ratio(nodes, loads, after) <= EVEN_ENOUGH


def test_a_quarter_of_the_capacity_gets_a_quarter_of_the_shards_and_of_the_load() -> None:
    small = NodeCapacity(id="a", name="a", capacity=10)
    large = NodeCapacity(id="b", name="b", capacity=30)
    loads = dict.fromkeys(range(400), 1.0)

    owners = place([small, large], loads, NO_OWNERS)

    shares = spread([small, large], loads, owners)
    shards_of_small, load_of_small = shares["a"]
    shards_of_large, _ = shares["b"]
    assert shards_of_small == 256
    assert shards_of_large == 768
    assert load_of_small == pytest.approx(100, abs=2)


def test_new_load_on_one_node_is_spread_with_few_moves() -> None:
    nodes = equal_nodes(3)
    before = place(nodes, loads={}, previous=NO_OWNERS)
    shards_of_n0 = [shard for shard, owner in enumerate(before) if owner == "n0"]
    loads = dict.fromkeys(shards_of_n0[:30], 10.0)

    after = place(nodes, loads, before)

    shard_counts = Counter(after).values()
    assert ratio(nodes, loads, after) <= 1.1
    assert len(moved_shards(before, after)) <= 20  # ten of the thirty to each other node
    assert min(shard_counts) >= 300  # each node keeps about a third of all shards, which is 341
    assert max(shard_counts) < 400


def test_one_heavy_job_moves_nothing() -> None:
    nodes = equal_nodes(3)
    owners = place(nodes, loads={}, previous=NO_OWNERS)

    assert place(nodes, loads={7: 1e6}, previous=owners) == owners


def test_shards_without_load_are_assigned_by_count() -> None:
    owners = place(equal_nodes(3), loads={}, previous=NO_OWNERS)

    assert sorted(Counter(owners).values()) == [341, 341, 342]


def test_many_nodes_that_join_one_by_one_become_even_and_stay_so() -> None:
    loads = mixed_loads(seed=11, jobs=2000)
    nodes = equal_nodes(12)
    owners = join_one_by_one(nodes, loads)

    for _ in range(3):  # rebalance
        owners = place(nodes, loads, owners)

    assert ratio(nodes, loads, owners) <= EVEN_ENOUGH
    assert place(nodes, loads, owners) == owners


def test_jobs_with_consecutive_ids_are_spread_over_nodes_that_joined_one_by_one() -> None:
    """With 30 new jobs per node, each node has from half to one and a half times that many."""
    owners = NO_OWNERS
    for count in range(1, 6):
        owners = place(equal_nodes(count), loads={}, previous=owners)

        for first_id in (0, 1, 500):
            jobs_per_node = Counter(owners[first_id : first_id + 30 * count]).values()
            assert min(jobs_per_node) >= 15, f"{count} nodes, ids from {first_id}"
            assert max(jobs_per_node) <= 45, f"{count} nodes, ids from {first_id}"
