"""Nodes share jobs evenly by shard, and take over those of a node that is drained or dies."""

from collections import Counter
from contextlib import closing
from typing import Any
from unittest.mock import patch

import pytest

from everbell.config.schema import Engine, Execution, NodeSettings, Settings
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.times import US
from everbell.ports.store import NewJob
from everbell.stores.sqlite import SqliteStore
from everbell.testing.virtual import VirtualLoop
from support.contracts.making import project
from support.sim.cluster import Cluster
from support.sim.history import Start
from support.virtual.scenarios import as_test

BASE_US = 1_790_000_000 * US
JOBS = 60
ON_TIME_S = 0.05
SETTLED_S = 30
"""The first assignment may come before any duration is known. Three rebalancings correct it."""
SETTINGS = Settings(
    node=NodeSettings(name="sim", heartbeat=2.0, lease=6.0),
    engine=Engine(max_workers=100),
    execution=Execution(process_timeout=30.0),
)


class SharingCluster:
    """Three nodes over one store, and sixty jobs that run once a second."""

    def __init__(self, loop: VirtualLoop) -> None:
        self.loop = loop
        self.store = SqliteStore.in_memory()
        self.cluster = Cluster(1, loop, self.store, settings=SETTINGS, base_us=BASE_US)
        self.cluster.faults.latency_s = 0.01

    async def add(self, count: int, schedule: str, first_us: int) -> None:
        jobs = [
            NewJob(
                uuid=f"u{number}",
                project_id=self.owner.id,
                definition=Definition(
                    name=f"j{number}",
                    action=CommandAction(argv=("x",)),
                    schedule=schedule,
                    overlap="allow",
                ),
                next_slot_us=first_us,
            )
            for number in range(count)
        ]
        await self.store.add_jobs(jobs, BASE_US)

    async def start(self, nodes: int = 3, count: int = JOBS) -> None:
        self.owner = await self.store.add_project(project())
        await self.add(count, "@every 1s", BASE_US + US)
        for slot in range(nodes):
            self.cluster.boot(slot).executor.brisk = True
        await self.passes(12)

    async def passes(self, seconds: float) -> None:
        await self.cluster.lives[0].clock.sleep(seconds)

    def starts(self, since_s: float) -> Counter[str]:
        """Count starts by the place of their node since a time."""
        since_us = round(since_s * US)
        events: list[Any] = self.cluster.history.events
        return Counter(
            event.node.partition(".")[0]
            for event in events
            if isinstance(event, Start) and event.at_us >= since_us
        )

    def lateness(self, since_s: float) -> list[float]:
        """Return by how many seconds starts were late since a time, the least first."""
        events: list[Any] = self.cluster.history.events
        return sorted(
            (event.wall_us - event.key.slot_us) / US
            for event in events
            if isinstance(event, Start) and event.at_us >= round(since_s * US)
        )


def run_with_world(scenario, _arguments):
    async def run(loop):
        world = SharingCluster(loop)
        await scenario(world)
        await world.cluster.reap()

    with closing(VirtualLoop(1)) as loop:
        loop.run_until_complete(run(loop))


def with_world(scenario):
    """Decorate an async test that takes a ``SharingCluster`` whose nodes haven't started."""
    return as_test(scenario, run_with_world)


@with_world
async def test_three_nodes_start_about_as_many_runs_each_and_in_time(world):
    await world.start()
    await world.passes(SETTLED_S)
    since_s = world.loop.time()

    await world.passes(20)

    counts = world.starts(since_s)
    assert sum(counts.values()) == pytest.approx(20 * JOBS, abs=JOBS)
    assert max(counts.values()) / min(counts.values()) <= 1.3
    assert max(world.lateness(since_s)) < ON_TIME_S


@pytest.mark.parametrize("joins_after_s", [0.0, 0.3, 1.0])
@with_world
async def test_no_run_is_late_while_shards_move_to_a_new_node(world, joins_after_s):
    await world.start()
    await world.passes(joins_after_s)
    since_s = world.loop.time()

    world.cluster.boot(3).executor.brisk = True
    await world.passes(10)

    assert max(world.lateness(since_s)) < ON_TIME_S
    # In the last three seconds, the fourth node has over half of an even share.
    assert world.starts(since_s + 7)["n3"] > 3 * JOBS / 8


@with_world
async def test_a_drained_node_starts_nothing_and_the_others_start_everything(world):
    await world.start()
    await world.passes(SETTLED_S)

    await world.store.drain("n1", "new kernel", BASE_US)
    await world.passes(4)
    since_s = world.loop.time()
    await world.passes(10)

    counts = world.starts(since_s)
    assert set(counts) == {"n0", "n2"}
    assert sum(counts.values()) == pytest.approx(10 * JOBS, abs=JOBS)
    assert max(world.lateness(since_s)) < ON_TIME_S
    life = world.cluster.lives[1]
    assert life.engine.health()["drained"] == "new kernel"
    assert not life.engine.parts.inflight.unstarted()


@with_world
async def test_a_resumed_node_gets_its_share_again(world):
    await world.start()
    await world.passes(SETTLED_S)
    await world.store.drain("n1", "new kernel", BASE_US)
    await world.passes(14)

    await world.store.resume("n1")
    await world.passes(4)
    since_s = world.loop.time()
    await world.passes(10)

    counts = world.starts(since_s)
    assert set(counts) == {"n0", "n1", "n2"}
    even_share = 10 * JOBS / 3
    assert min(counts.values()) > even_share / 1.3
    assert "drained" not in world.cluster.lives[1].engine.health()


@with_world
async def test_what_waits_on_a_drained_node_is_handed_back_in_time(world):
    await world.start()
    since_s = world.loop.time()

    await world.store.drain("n1", "new kernel", BASE_US)
    await world.passes(8)

    # Nothing waits for a lease: claims are handed back, slots are taken by others.
    assert max(world.lateness(since_s)) < 1.0


@with_world
async def test_slots_of_a_node_that_died_or_sleeps_are_a_quarter_of_a_second_late(world):
    await world.start()

    world.cluster.pause(world.cluster.lives[1])
    await world.passes(1.0)  # what it had claimed waits for its lease
    since_s = world.loop.time()
    await world.passes(3)

    late = [seconds for seconds in world.lateness(since_s) if seconds > ON_TIME_S]
    assert world.starts(since_s).keys() == {"n0", "n2"}
    assert late
    assert all(0.25 <= seconds < 0.45 for seconds in late)


@with_world
async def test_one_node_left_of_three_takes_everything_in_time(world):
    await world.start()

    for slot in (1, 2):
        world.cluster.crash(world.cluster.lives[slot], "test")
    await world.passes(12)
    since_s = world.loop.time()
    await world.passes(10)

    assert world.starts(since_s)["n0"] == pytest.approx(10 * JOBS, abs=JOBS)
    assert max(world.lateness(since_s)) < ON_TIME_S
    assert world.cluster.lives[0].engine.placement.own_shards is None


@pytest.mark.parametrize("is_one_stuck", [False, True])
@with_world
async def test_in_a_long_burst_nodes_decide_their_own_jobs_before_they_help(world, is_one_stuck):
    await world.start(count=0)
    for life in world.cluster.lives.values():
        life.engine.run_loop._batch_size = 10
    if is_one_stuck:
        await world.cluster.lives[0].engine.parts.decision_lock.acquire()
    world.cluster.faults.latency_s = 0.1
    await world.add(600, "@yearly", BASE_US + 15 * US)

    with patch.object(world.store, "decide", wraps=world.store.decide) as decide:
        await world.passes(20)

    assert sum(world.starts(0).values()) == 600
    if not is_one_stuck:
        decision_count = sum(len(call.args[1]) for call in decide.call_args_list)
        assert decision_count < 750  # few of the 600 slots were tried by two nodes
