"""Runs that wait in the queue start at once, also where others might bring them by an offer."""

from __future__ import annotations

import asyncio

import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.domain.job import US, Retry, Then
from everbell.usecases.cluster import nodes
from everbell.usecases.context import LOCAL
from everbell.usecases.projects import limits
from support.virtual.engine_bench import (
    BASE_US,
    Bench,
    FakeExecutor,
    FakeStore,
    make_job,
    make_run,
    passes,
    virtually,
)
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

BOTH = (("scheduler", "worker"),) * 2
SPLIT = (("scheduler",), ("worker",))


def late_s(small, rows) -> list[float]:
    begun = sorted(at for _, at in small.begun)
    due = sorted((row.due_us - BASE_US) / US for row in rows)
    return [one - two for one, two in zip(begun, due, strict=True)]


@pytest.mark.parametrize("roles", [BOTH, SPLIT])
@on_small_cluster()
async def test_slots_of_jobs_that_share_a_limit_start_on_time(small, roles):
    await limits.put(small.services, LOCAL, "a", 1)
    job = await small.job("j", schedule="@every 5s", limits=("a",))
    await passes(12)
    assert max(late_s(small, await small.ended(job, 2))) < 0.3


@pytest.mark.parametrize("roles", [BOTH, SPLIT])
@on_small_cluster()
async def test_a_follower_with_a_delay_starts_when_it_is_over(small, roles):
    second = await small.job("second")
    first = await small.job("first", then=(Then(job="second", delay_s=3.3),))
    await small.start(first)
    rows = await small.ended(second)
    small.begun = [one for one in small.begun if one[0] == "second"]
    assert max(late_s(small, rows)) < 0.3


@pytest.mark.parametrize("behind_us", [20_000, 90_000])
@on_small_cluster(roles=SPLIT)
async def test_offers_count_for_a_worker_whose_clock_is_a_little_behind(small, behind_us):
    small.cluster.crash(small.cluster.lives[1], "to start with another clock")
    small.cluster.skews[1] = -behind_us
    small.boot(1)
    job = await small.job("j", schedule="@every 5s")
    await passes(13)
    assert max(late_s(small, await small.ended(job, 2))) < 0.3


@on_small_cluster(roles=SPLIT)
async def test_a_manual_run_is_not_lost_when_the_store_fails(small):
    job = await small.job("j")
    store = small.cluster.lives[1].store
    real, fails = store.take_queued, [StoreUnavailable("away")] * 2

    async def take_queued(*args, **kwargs):
        if fails:
            raise fails.pop()
        return await real(*args, **kwargs)

    small.cluster.lives[1].store.__dict__["take_queued"] = take_queued
    await small.start(job)
    rows = await small.ended(job)
    assert not fails
    assert max(late_s(small, rows)) < 0.5


@on_small_cluster(roles=SPLIT)
async def test_more_than_a_batch_of_asked_runs_starts_at_once(small):
    small.cluster.lives[1].engine.run_loop._batch_size = 3
    small.script["j", "work"] = [(5, DONE)]
    job = await small.job("j", overlap="allow")
    for _ in range(10):
        await small.start(job)
    assert max(late_s(small, await small.ended(job, 10))) < 0.5


@on_small_cluster(roles=BOTH)
async def test_a_retry_that_is_handed_back_is_made_elsewhere_in_time(small):
    small.script["j", "work"] = [(0, FAILED), (0, DONE)]
    job = await small.job("j", retry=Retry(max=3, delay_s=3.2))
    await small.start(job)
    await passes(1)
    [row] = await small.rows(job)
    await nodes.drain(small.services, LOCAL, row.node and _name(small, row.node))
    await passes(4)
    [row] = await small.ended(job)
    assert row.attempt == 2
    assert small.begun[1][1] - (row.due_us - BASE_US) / US < 0.5


def _name(small, node_id):
    lives = small.cluster.lives.values()
    return next(f"n{life.slot}" for life in lives if life.engine.node_id == node_id)


def test_a_claim_in_progress_is_not_treated_as_lost():
    """The list of claims holds one whose answer is on its way: it would start twice."""

    class Late(FakeStore):
        async def take_queued(self, node, now_us, limit, keys=None, *, capacity=None, labels=None):
            self.claims = [make_run(node=node)]
            await passes(3)
            return self.claims

        async def list_runs(self, where, limit, before=None):
            return list(self.claims)

    async def tell():
        bench = Bench(Late(make_job()), FakeExecutor(lasts_s=0.1))
        bench.store.claims = []
        offered = bench.run_loop.claim_offered([make_run().key])
        claim = asyncio.get_running_loop().create_task(offered)
        await passes(0.1)
        await bench.claims.lost.find()
        await claim
        await passes(5)
        return len(bench.executor.started)

    assert virtually(tell()) == 1


@on_small_cluster(roles=SPLIT)
async def test_claims_cut_short_by_a_stop_go_back_and_are_not_lost(small):
    job = await small.job("j", delivery="at_most_once")
    life = small.cluster.lives[1]
    real = life.store.take_queued

    async def take_queued(*args, **kwargs):
        taken = await real(*args, **kwargs)
        if taken:
            await passes(5)
        return taken

    life.store.__dict__["take_queued"] = take_queued
    await small.start(job)
    await passes(0.5)
    await small.cluster.stop(life, 1.0)
    small.boot(1)
    [row] = await small.ended(job)
    assert row.state == "succeeded"
    assert row.attempt == 1


@pytest.mark.parametrize("broken", [False, True])
@pytest.mark.parametrize("by_hand", [False, True])
@pytest.mark.slow
@pytest.mark.system
@on_small_cluster(roles=(("scheduler",), ("worker",), ("worker",), ("worker",)), workers=2)
async def test_work_that_waits_is_shared_by_the_workers_there_are(small, broken, by_hand):
    """Nobody keeps for its busy workers what another node could start, not even one that comes."""
    small.cluster.broker.lost = broken
    small.cluster.crash(small.cluster.lives[3], "to come later")
    made = []
    for number in range(24):
        small.script[f"j{number}", "work"] = [(5, DONE)]
        made.append(await small.job(f"j{number}", schedule="@every 60s"))
    for job in made if by_hand else ():
        await small.start(job)
    await passes(3 if by_hand else 63)
    small.boot(3)
    await passes(40)
    assert len(small.begun) == 24
    assert small.begun[-1][1] - small.begun[0][1] < 28


@on_small_cluster(roles=BOTH)
async def test_what_follows_a_run_of_a_drained_node_starts_elsewhere_at_once(small):
    small.script["first", "work"] = [(4, DONE)]
    second = await small.job("second")
    first = await small.job("first", then=(Then(job="second"),))
    await small.start(first)
    await passes(1)
    [row] = await small.rows(first)
    await nodes.drain(small.services, LOCAL, _name(small, row.node))
    rows = await small.ended(second)
    small.begun = small.begun[1:]
    assert max(late_s(small, rows)) < 0.3
