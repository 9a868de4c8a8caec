"""Nodes that share jobs by shard, in virtual time: even, and on after one is drained or dies."""

from __future__ import annotations

from collections import Counter
from typing import Any
from unittest.mock import patch

import pytest

from everbell.config.schema import Engine, Execution, NodeSettings, Settings
from everbell.domain.job import US, CommandAction, Definition
from everbell.ports.store import NewJob
from everbell.testing.virtual import VirtualLoop
from support.contracts.making import project
from support.memory_store import MemoryStore
from support.sim.cluster import Cluster
from support.sim.history import Start

BASE_US = 1_790_000_000 * US
JOBS = 60
SETTLED_S = 30
"""The first assignment may come before any duration is known. Three rebalancings correct it."""
SETTINGS = Settings(
    node=NodeSettings(name="sim", heartbeat=2.0, lease=6.0),
    engine=Engine(max_workers=100),
    execution=Execution(process_timeout=30.0),
)


class World:
    """Three nodes over one store, and sixty jobs that run once a second."""

    def __init__(self, loop: VirtualLoop) -> None:
        self.loop = loop
        self.store = MemoryStore()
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


def in_world(story: Any) -> None:
    loop = VirtualLoop(1)

    async def run_story() -> None:
        world = World(loop)
        await story(world)
        await world.cluster.reap()

    try:
        loop.run_until_complete(run_story())
    finally:
        loop.close()


def test_three_nodes_start_about_as_many_runs_each_and_in_time() -> None:
    async def story(world: World) -> None:
        await world.start()
        await world.passes(SETTLED_S)
        since = world.loop.time()
        await world.passes(20)
        counts = world.starts(since)
        assert sum(counts.values()) == pytest.approx(20 * JOBS, abs=JOBS)
        assert max(counts.values()) / min(counts.values()) <= 1.3
        assert world.lateness(since)[-1] < 0.05

    in_world(story)


@pytest.mark.parametrize("joins_after_s", [0.0, 0.3, 1.0])
def test_no_run_is_late_while_shards_move_to_a_new_node(joins_after_s: float) -> None:
    async def story(world: World) -> None:
        await world.start()
        await world.passes(joins_after_s)
        since = world.loop.time()
        world.cluster.boot(3).executor.brisk = True
        await world.passes(10)
        assert world.lateness(since)[-1] < 0.05
        assert world.starts(since + 7)["n3"] > 3 * JOBS / 8

    in_world(story)


def test_a_drained_node_starts_nothing_and_the_others_all_until_it_is_resumed() -> None:
    async def story(world: World) -> None:
        await world.start()
        await world.passes(SETTLED_S)
        await world.store.drain("n1", "new kernel", BASE_US)
        await world.passes(4)
        since = world.loop.time()
        await world.passes(10)
        counts = world.starts(since)
        assert set(counts) == {"n0", "n2"}
        assert sum(counts.values()) == pytest.approx(10 * JOBS, abs=JOBS)
        assert world.lateness(since)[-1] < 0.05
        life = world.cluster.lives[1]
        assert life.engine.health()["drained"] == "new kernel"
        assert not life.engine.parts.inflight.unstarted()
        await world.store.resume("n1")
        await world.passes(4)
        since = world.loop.time()
        await world.passes(10)
        assert min(world.starts(since).values()) > 10 * JOBS / 3 / 1.3
        assert "drained" not in life.engine.health()

    in_world(story)


def test_what_waits_on_a_drained_node_is_handed_back_in_time() -> None:
    async def story(world: World) -> None:
        await world.start()
        since = world.loop.time()
        await world.store.drain("n1", "new kernel", BASE_US)
        await world.passes(8)
        # Nothing waits for a lease: claims are handed back, slots are taken by others.
        assert world.lateness(since)[-1] < 1.0

    in_world(story)


def test_slots_of_a_node_that_died_or_sleeps_are_a_quarter_of_a_second_late() -> None:
    async def story(world: World) -> None:
        await world.start()
        world.cluster.pause(world.cluster.lives[1])
        await world.passes(1.0)  # what it had claimed waits for its lease
        since = world.loop.time()
        await world.passes(3)
        late = [seconds for seconds in world.lateness(since) if seconds > 0.05]
        assert world.starts(since).keys() == {"n0", "n2"}
        assert late
        assert all(0.25 <= seconds < 0.45 for seconds in late)

    in_world(story)


def test_one_node_left_of_three_takes_everything_in_time() -> None:
    async def story(world: World) -> None:
        await world.start()
        for slot in (1, 2):
            world.cluster.crash(world.cluster.lives[slot], "test")
        await world.passes(12)
        since = world.loop.time()
        await world.passes(10)
        assert world.starts(since)["n0"] == pytest.approx(10 * JOBS, abs=JOBS)
        assert world.lateness(since)[-1] < 0.05
        assert world.cluster.lives[0].engine.placement.share is None

    in_world(story)


@pytest.mark.parametrize("is_one_stuck", [False, True])
def test_in_a_long_burst_nodes_decide_their_own_jobs_before_they_help(is_one_stuck: bool) -> None:
    async def story(world: World) -> None:
        await world.start(count=0)
        for life in world.cluster.lives.values():
            life.engine.run_loop._batch_size = 10
        if is_one_stuck:
            await world.cluster.lives[0].engine.parts.deciding.acquire()
        world.cluster.faults.latency_s = 0.1
        await world.add(600, "@yearly", BASE_US + 15 * US)
        with patch.object(world.store, "decide", wraps=world.store.decide) as decide:
            await world.passes(20)
        assert sum(world.starts(0).values()) == 600
        if not is_one_stuck:
            assert sum(len(call.args[1]) for call in decide.call_args_list) < 750

    in_world(story)
