"""Nodes with a wrong clock do no harm to the others."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from everbell.domain.job import US, Needs, NotifyAction
from everbell.engine.base.node_clock import NodeClock
from everbell.testing.virtual import SimClock
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger.backfill import BackfillRequest, backfill
from support.virtual.engine_bench import BASE_US, passes, virtually
from support.virtual.receivers import HEALTHY, SICK, call, run_with_receivers
from support.virtual.small_cluster import DONE, on_small_cluster


def with_clock(small, off_s: float):
    """Start the second of three nodes with a wrong clock; all are judged by the store's."""
    small.cluster.shared.clock_us = SimClock(BASE_US).now_us
    small.cluster.skews[1] = round(off_s * US)
    return small.boot(0), small.boot(1), small.boot(2)


@pytest.mark.parametrize("off_s", [-3600, -10, 10, 3600])
@on_small_cluster(nodes=1)
async def test_a_node_with_a_wrong_clock_does_not_disturb_the_others(small, off_s):
    small.cluster.crash(small.cluster.lives[0], "to start with clocks")
    lives = with_clock(small, off_s)
    await passes(3)
    ids = [lives[0].engine.node_id, lives[2].engine.node_id]
    job = await small.job("j", schedule="@every 2s")
    await passes(40)
    assert [lives[0].engine.node_id, lives[2].engine.node_id] == ids
    rows = [row for row in await small.rows(job) if row.attempt > 1 or row.node not in ids]
    assert rows == []
    assert len(small.begun) >= 19
    nodes = await small.store.list_nodes()
    assert len([node for node in nodes if node.name == "n1"]) <= 3
    assert lives[1].engine.heartbeat.drained.startswith("clock: off by")


@pytest.fixture
def quick_confirmation(monkeypatch):
    """Nodes accept a step of their clock after 10 s."""
    monkeypatch.setattr("everbell.engine.base.node_clock.CONFIRM_S", 10)


@pytest.mark.parametrize("wrong_since", ["its start", "a step"])
@pytest.mark.usefixtures("quick_confirmation")
@on_small_cluster(nodes=1)
async def test_a_node_that_is_behind_the_database_sets_no_job_back(small, wrong_since):
    small.cluster.crash(small.cluster.lives[0], "to start with clocks")
    job = await small.job("j", schedule="@every 10s")
    _, wrong, _ = with_clock(small, -3600 if wrong_since == "its start" else 0)
    await passes(3)
    wrong.clock.skew_us = -3600 * US
    await passes(30)
    assert wrong.engine.heartbeat.drained.startswith("clock: off by")
    [stored] = await small.store.get_jobs([job.id])
    assert stored.created_us == job.created_us
    assert min(row.key.slot_us for row in await small.rows(job)) >= job.created_us


@on_small_cluster(nodes=1)
async def test_a_hold_lasts_for_the_requested_time(small):
    with_clock(small, 3600)
    await passes(3)
    job = await small.job("j", schedule="@every 2s")
    until_us = BASE_US + 30 * US
    await holds.add(small.services, LOCAL, "job", job.id, end=holds.End(until_us, "once"))
    await passes(20)
    assert len(await small.store.list_holds()) == 1
    await passes(10)
    assert await small.store.list_holds() == []


@on_small_cluster(nodes=1)
async def test_nodes_of_one_machine_live_together_while_only_one_follows_its_clock(small):
    """A node that started after a step is sure of its time; the one before it is not."""
    small.cluster.jump[0] += 10 * US
    await passes(4)
    small.boot(1)
    job = await small.job("j", schedule="@every 2s")
    await passes(4)
    small.cluster.jump[0] -= 185 * US
    await passes(60)
    clocks = [life.engine.clock.now_us() for life in small.cluster.lives.values()]
    assert abs(clocks[0] - clocks[1]) > 180 * US
    assert [it.state for it in await small.store.list_nodes()] == ["up", "up"]
    assert [row.id for row in await small.rows(job) if row.attempt > 1] == []


@pytest.mark.parametrize("ntp", [False, True])
@pytest.mark.parametrize("step_s", [5, 10, 30, 55, 70, 3600])
@pytest.mark.system
@on_small_cluster(nodes=1)
async def test_nodes_that_start_after_a_step_forward_leave_running_nodes_alive(small, step_s, ntp):
    """The first node keeps its old time for ten minutes, so its lease looks expired."""
    job = await small.job("j")
    small.script["j", "work"] = [(60, DONE)]
    await passes(700)
    await small.start(job)
    await passes(1)
    small.cluster.jump[0] += step_s * US
    await passes(4)
    for slot in (1, 2):
        small.boot(slot).clock.is_synchronized = lambda: ntp
        await passes(0.1)
    await passes(20)
    assert [it.state for it in await small.store.list_nodes()] == ["up"] * 3
    assert small.calls == [("j", "work", 1)]


@pytest.mark.parametrize("off_s", [-3600, -30, 30, 3600])
@on_small_cluster(nodes=1)
async def test_a_node_joins_with_another_time_if_the_store_has_no_clock(small, off_s):
    await passes(10)
    small.cluster.skews[1] = off_s * US
    small.boot(1)
    await passes(30)
    assert [it.state for it in await small.store.list_nodes()] == ["up", "up"]


@on_small_cluster(nodes=0)
async def test_nodes_start_at_the_same_moment_with_different_times(small):
    small.cluster.faults.latency_s = 0.05
    small.cluster.skews[:3] = 0, 30 * US, -3600 * US
    for slot in range(3):
        small.boot(slot)
    await passes(30)
    assert [it.state for it in await small.store.list_nodes()] == ["up"] * 3


@pytest.mark.parametrize("joined_s", [0.03, 0.53, 0.73, 0.83, 0.93, 1.53])
@pytest.mark.parametrize("cut_s", [0.5, 1.0])
@on_small_cluster(nodes=1)
async def test_a_node_that_is_behind_gives_up_its_lease_before_it_is_declared_dead(
    small, joined_s, cut_s
):
    small.cluster.shared.sees_deaths = True
    small.cluster.faults.latency_s = 0.02
    await passes(10 + joined_s)
    small.cluster.skews[1] = 30 * US
    small.boot(1)
    await passes(20 + cut_s)
    behind = small.cluster.lives[0]
    small.cluster.cut(behind, "silent")
    while behind.engine.heartbeat.lease_holds():
        assert [it.state for it in await small.store.list_nodes()] == ["up", "up"]
        await passes(0.05)
    await passes(5)
    assert [it.state for it in await small.store.list_nodes()] == ["dead", "up"]


@on_small_cluster(nodes=0)
async def test_a_new_node_waits_for_nodes_with_a_longer_lease(small):
    usual = small.cluster.settings
    small.cluster.settings = replace(usual, node=replace(usual.node, heartbeat=20, lease=60))
    small.boot(0)
    await passes(41)
    small.cluster.settings, small.cluster.skews[1] = usual, 3600 * US
    small.boot(1)
    await passes(90)
    assert [it.state for it in await small.store.list_nodes()] == ["up", "up"]


@on_small_cluster(nodes=1)
async def test_decisions_that_are_stored_after_the_clock_was_corrected_are_undone_too(small):
    """The database is slow: what was planned by the wrong time is stored late."""
    job = await small.job("j", schedule="@every 1s")
    decide, planned = small.store.decide, []

    async def decide_slowly(node_id, decisions, now_us):
        if now_us > BASE_US + 3000 * US:
            planned.extend(decisions)
            await passes(8)
        return await decide(node_id, decisions, now_us)

    small.store.decide = decide_slowly
    small.cluster.jump[0] += 3600 * US
    await passes(5)
    assert planned
    small.cluster.jump[0] -= 3600 * US
    await passes(20)
    before = len(small.begun)
    await passes(5)
    assert len(small.begun) >= before + 4
    assert (await small.store.get_job(job.id)).next_slot_us < BASE_US + 60 * US


def test_a_step_back_ends_neither_quiet_hours_nor_the_wait_for_needed_jobs():
    async def tell(world):
        address = call(HEALTHY, "alert").url
        await world.job("alert", NotifyAction(to=(address,), quiet="07:00-12:00"))
        await world.request(await world.job("a", call(SICK, "fails"), schedule="@hourly"))
        job = await world.job("b", call(HEALTHY, "b"), schedule="@hourly", needs=Needs(jobs=("a",)))
        last_hour = BackfillRequest(BASE_US - 3600 * US, BASE_US - US)
        await backfill(world.services, LOCAL, job, last_hour)
        await passes(5)
        world.clock.leap(-US)
        await passes(10)
        assert [run.state for run in await world.ledger(job)] == ["queued"]
        assert not world.arrived["alert"]

    run_with_receivers(tell)


def test_a_clock_agrees_with_a_database_that_has_moved_to_its_machine():
    async def tell():
        clock = NodeClock(SimClock(BASE_US), 0.1)
        clock.compare(clock.monotonic(), BASE_US + 5 * US, elsewhere=True)
        assert not clock.agrees_with_database()
        clock.compare(clock.monotonic(), BASE_US, elsewhere=False)
        assert clock.agrees_with_database()

    virtually(tell())


@on_small_cluster()
async def test_an_unconfirmed_clock_does_not_hide_that_the_node_is_drained(small):
    [node] = await small.store.list_nodes()
    await small.store.drain(node.name, "maintenance", small.clock.now_us())
    await passes(3)
    engine = small.cluster.lives[0].engine
    engine.clock.resume(certain_us=BASE_US - 3600 * US, newest_us=0)
    assert engine.notices().keys() == {"clock", "drained"}
