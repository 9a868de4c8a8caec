"""A node that is killed and back a moment later, where the death of its process is seen."""

import pytest

from everbell.domain.errors import StoreUnknownOutcome
from everbell.domain.job import US
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import BASE_US, DONE, on_small_cluster

JOBS = 5


@pytest.mark.parametrize("killed_s", [0.05, 0.3, 0.6, 0.95])
@pytest.mark.parametrize("down_s", [0.3, 1.0, 2.3])
@on_small_cluster()
async def test_jobs_continue_as_soon_as_the_node_is_back(small, killed_s, down_s):
    small.cluster.shared.sees_deaths = True
    jobs = [await small.job(f"job-{number}", schedule="@every 1s") for number in range(JOBS)]
    small.script = {(job.name, "work"): [(0.04, DONE)] for job in jobs}
    await passes(3 + killed_s)
    small.cluster.crash(small.cluster.lives[0], "kill -9")
    await passes(down_s)
    small.boot()
    back_us = small.clock.now_us()
    await passes(5)
    for job in jobs:
        rows = await small.rows(job)
        first_us = min(row.started_us for row in rows if (row.started_us or 0) >= back_us)
        assert first_us - back_us <= US, "nothing waits for a lease"
        assert ("skipped", "overlap") not in {(row.state, row.reason) for row in rows}
        slots_us = [work.run.key.slot_us for work in small.given if work.job_name == job.name]
        assert slots_us == sorted(slots_us)


@pytest.mark.parametrize("sees_deaths", [False, True])
@on_small_cluster()
async def test_what_a_dead_node_left_does_not_wait_until_the_clock_is_confirmed(small, sees_deaths):
    """All nodes were killed, long after the last change, and nothing confirms the time yet."""
    small.cluster.shared.sees_deaths = sees_deaths
    job = await small.job("a", schedule="@every 2s")
    once = await small.job("b", schedule="@every 2s", delivery="at_most_once")
    small.script = {("a", "work"): [(30.0, DONE)], ("b", "work"): [(30.0, DONE)]}
    await passes(100)
    small.cluster.crash(small.cluster.lives[0], "kill -9")
    await passes(1)
    small.boot()
    await passes(25)
    assert [row.id for row in await small.rows(job) if row.state == "claimed"] == []
    assert [node.state for node in await small.store.list_nodes()] == ["dead", "up"]
    lost = [row for row in await small.rows(once) if row.state == "lost"]
    assert all(row.finished_us > row.started_us for row in lost)
    assert lost


@pytest.mark.parametrize("down_s", [27, 40, 100])
@on_small_cluster()
async def test_a_slot_waits_for_a_run_that_died_with_the_last_node(small, down_s):
    """The new node watches the old lease first. Until then, the run counts as active."""
    given = {"schedule": "@every 30s", "anchor_us": BASE_US}
    job = await small.job("a", delivery="at_most_once", **given)
    other = await small.job("b", schedule="@every 7s", anchor_us=BASE_US)
    small.script["a", "work"] = [(60, DONE), (0, DONE)]
    await passes(31)
    small.cluster.crash(small.cluster.lives[0], "kill -9")
    await passes(down_s)
    small.boot()
    before = len(small.calls)
    await passes(1)
    assert (other.name, "work", 1) in small.calls[before:], "other jobs don't wait"
    await passes(9)
    states = [row.state for row in await small.rows(job) if row.state != "missed"]
    assert states == ["lost", "succeeded"]


@on_small_cluster()
async def test_slots_are_skipped_again_after_the_recovery(small):
    job = await small.job("a", schedule="@every 2s")
    small.script["a", "work"] = [(600, DONE)]
    await passes(5)
    small.cluster.crash(small.cluster.lives[0], "kill -9")
    await passes(20)
    small.boot()
    await passes(14)
    newest = (await small.rows(job))[-1]
    assert newest.state == "skipped"
    assert newest.reason == "overlap"
    assert newest.key.slot_us >= small.clock.now_us() - 2 * US


@on_small_cluster(nodes=0)
async def test_a_node_starts_although_its_first_heartbeat_times_out(small):
    heartbeat, timeouts = small.store.heartbeat, [StoreUnknownOutcome("timed out")]

    async def slow(node):
        if timeouts:
            raise timeouts.pop()
        return await heartbeat(node)

    small.store.heartbeat = slow
    life = small.boot()
    life.task.cancel()  # the simulation would start the node again, as systemd does
    await small.cluster.loop.create_task(life.engine.start(), context=life.context)
    assert life.engine.may_claim()


@on_small_cluster()
async def test_a_slow_first_heartbeat_costs_no_slot(small):
    """A slow answer says little about the clock, and leases are only checked with a right clock."""
    small.cluster.shared.clock_us = small.clock.now_us
    job = await small.job("a", schedule="@every 10s", anchor_us=BASE_US)
    small.script["a", "work"] = [(60, DONE), (0, DONE)]
    await passes(11)
    small.cluster.crash(small.cluster.lives[0], "kill -9")
    await passes(8)
    heartbeat, delays_s = small.store.heartbeat, [0.4]

    async def slow(node):
        await passes(delays_s.pop() if delays_s else 0)
        return await heartbeat(node)

    small.store.heartbeat = slow
    life = small.boot()
    life.task.cancel()
    await small.cluster.loop.create_task(life.engine.start(), context=life.context)
    assert life.engine.clock.agrees_with_database()
    await passes(9)
    assert [row.state for row in await small.rows(job)] == ["succeeded"] * 2
