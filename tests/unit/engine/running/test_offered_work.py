"""Queued runs start at once in a cluster whose nodes also *offer* runs to each other via a broker.

Time is virtual. `small.script` gives a job one (seconds, outcome) for each attempt, and
`small.begun` records (job, seconds since the start). `lives[N]` is the process of node N.
"""

import asyncio

import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.domain.jobs.policies import Retry, Then
from everbell.domain.times import US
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
WORKER = 1
"""The number of the worker node in `SPLIT`."""


def starts_s(small, job) -> list[float]:
    return sorted(at_s for name, at_s in small.begun if name == job.name)


def due_s(run) -> float:
    return (run.due_us - BASE_US) / US


async def longest_delay_s(small, job, count=1) -> float:
    """Wait until `count` runs have ended, and return the longest delay of their starts."""
    due_times_s = sorted(due_s(run) for run in await small.ended(job, count))
    return max(start - due for start, due in zip(starts_s(small, job), due_times_s, strict=True))


async def drain_node_of(small, run):
    [life] = [it for it in small.cluster.lives.values() if it.engine.node_id == run.node]
    await nodes.drain(small.services, LOCAL, f"n{life.slot}")


@pytest.mark.parametrize("roles", [BOTH, SPLIT])
@on_small_cluster()
async def test_slots_of_jobs_that_share_a_limit_start_on_time(small, roles):
    await limits.put(small.services, LOCAL, "a", 1)
    job = await small.job("j", schedule="@every 5s", limits=("a",))

    await passes(12)

    assert await longest_delay_s(small, job, count=2) < 0.3


@pytest.mark.parametrize("roles", [BOTH, SPLIT])
@on_small_cluster()
async def test_a_follower_with_a_delay_starts_when_it_is_over(small, roles):
    second = await small.job("second")
    first = await small.job("first", then=(Then(job="second", delay_s=3.3),))

    await small.start(first)

    assert await longest_delay_s(small, second) < 0.3


@pytest.mark.parametrize("behind_us", [20_000, 90_000])
@on_small_cluster(roles=SPLIT)
async def test_offers_count_for_a_worker_whose_clock_is_a_little_behind(small, behind_us):
    small.cluster.crash(small.cluster.lives[WORKER], "to start with another clock")
    small.cluster.skews[WORKER] = -behind_us
    small.boot(WORKER)
    job = await small.job("j", schedule="@every 5s")

    await passes(13)

    assert await longest_delay_s(small, job, count=2) < 0.3


@on_small_cluster(roles=SPLIT)
async def test_a_manual_run_starts_soon_although_claiming_it_fails_twice(small):
    job = await small.job("j")
    store = small.cluster.lives[WORKER].store
    take_queued, errors = store.take_queued, [StoreUnavailable("away")] * 2

    async def fail_at_first(*args, **kwargs):
        if errors:
            raise errors.pop()
        return await take_queued(*args, **kwargs)

    store.take_queued = fail_at_first

    await small.start(job)

    assert await longest_delay_s(small, job) < 0.5
    assert errors == []


@on_small_cluster(roles=SPLIT)
async def test_more_than_a_batch_of_manual_runs_starts_at_once(small):
    small.cluster.lives[WORKER].engine.run_loop._batch_size = 3
    small.script["j", "work"] = [(5, DONE)]
    job = await small.job("j", overlap="allow")

    for _ in range(10):
        await small.start(job)

    assert await longest_delay_s(small, job, count=10) < 0.5


@on_small_cluster(roles=BOTH)
async def test_the_retry_of_a_drained_node_starts_elsewhere_on_time(small):
    small.script["j", "work"] = [(0, FAILED), (0, DONE)]
    job = await small.job("j", retry=Retry(max=3, delay_s=3.2))
    await small.start(job)
    await passes(1)
    [waiting] = await small.rows(job)

    await drain_node_of(small, waiting)
    await passes(4)

    [run] = await small.ended(job)
    _, retry_start_s = starts_s(small, job)
    assert run.attempt == 2
    assert retry_start_s - due_s(run) < 0.5


@on_small_cluster(roles=BOTH)
async def test_the_follower_of_a_run_on_a_drained_node_starts_elsewhere_at_once(small):
    small.script["first", "work"] = [(4, DONE)]
    second = await small.job("second")
    first = await small.job("first", then=(Then(job="second"),))
    await small.start(first)
    await passes(1)
    [running] = await small.rows(first)

    await drain_node_of(small, running)

    assert await longest_delay_s(small, second) < 0.3
    assert len(starts_s(small, first)) == 1


class SlowClaimStore(FakeStore):
    """Stores a claim at once, so that a search lists it, but responds to the claim 3 s later."""

    claims = ()

    async def take_queued(self, node, now_us, limit, keys=None, *, capacity=None, labels=None):
        self.claims = [make_run(node=node)]
        await passes(3)
        return self.claims

    async def list_runs(self, where, limit, before=None):
        return list(self.claims)


def test_a_search_for_lost_claims_does_not_start_a_claim_whose_response_is_pending():
    async def story():
        bench = Bench(SlowClaimStore(make_job()), FakeExecutor(lasts_s=0.1))
        claiming = asyncio.create_task(bench.run_loop.claim_offered([make_run().key]))
        await passes(0.1)

        await bench.claims.lost.find()
        await claiming
        await passes(5)

        assert len(bench.executor.started) == 1

    virtually(story())


@on_small_cluster(roles=SPLIT)
async def test_a_claim_that_a_shutdown_interrupts_goes_back_and_is_not_lost(small):
    job = await small.job("j", delivery="at_most_once")
    life = small.cluster.lives[WORKER]
    take_queued = life.store.take_queued

    async def respond_after_5_s(*args, **kwargs):
        taken = await take_queued(*args, **kwargs)
        if taken:
            await passes(5)
        return taken

    life.store.take_queued = respond_after_5_s
    await small.start(job)
    await passes(0.5)

    await small.cluster.stop(life, grace_s=1.0)
    small.boot(WORKER)

    [run] = await small.ended(job)
    assert run.state == "succeeded"
    assert run.attempt == 1


THREE_WORKER_NODES = (("scheduler",), ("worker",), ("worker",), ("worker",))


async def add_24_jobs_while_a_node_is_down(small):
    """Each job takes 5 s, and is first due after a minute."""
    small.cluster.crash(small.cluster.lives[3], "to come later")
    names = [f"j{number}" for number in range(24)]
    small.script = {(name, "work"): [(5, DONE)] for name in names}
    return [await small.job(name, schedule="@every 60s") for name in names]


def assert_nodes_shared_the_runs(small):
    """Two nodes with two workers each start the last run after 25 s. One alone needs 55 s."""
    times_s = [at_s for _, at_s in small.begun]
    assert len(times_s) == 24
    assert max(times_s) - min(times_s) < 28


@pytest.mark.parametrize("is_broker_down", [False, True])
@pytest.mark.slow
@pytest.mark.system
@on_small_cluster(roles=THREE_WORKER_NODES, workers=2)
async def test_nodes_with_busy_workers_share_the_waiting_slots(small, is_broker_down):
    small.cluster.broker.lost = is_broker_down
    await add_24_jobs_while_a_node_is_down(small)

    await passes(60 + 3)
    small.boot(3)
    await passes(40)

    assert_nodes_shared_the_runs(small)


@pytest.mark.parametrize("is_broker_down", [False, True])
@pytest.mark.slow
@pytest.mark.system
@on_small_cluster(roles=THREE_WORKER_NODES, workers=2)
async def test_nodes_with_busy_workers_share_the_waiting_manual_runs(small, is_broker_down):
    small.cluster.broker.lost = is_broker_down
    all_jobs = await add_24_jobs_while_a_node_is_down(small)

    for job in all_jobs:
        await small.start(job)
    await passes(3)
    small.boot(3)
    await passes(40)

    assert_nodes_shared_the_runs(small)
