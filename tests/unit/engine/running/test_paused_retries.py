"""Whole nodes on virtual time: a hold can make retries wait."""

import pytest

from everbell.domain.jobs.policies import Retry
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster


@pytest.mark.parametrize(("scope", "target"), [("job", "a"), ("project", "default"), ("all", None)])
@pytest.mark.parametrize(("takes_s", "delay_s"), [(0, 10), (10, 0)], ids=["waiting", "running"])
@pytest.mark.system
@on_small_cluster(nodes=2)
async def test_a_retry_waits_for_the_release(small, scope, target, takes_s, delay_s):
    small.script["a", "work"] = [(takes_s, FAILED), (0, DONE)]
    job = await small.job("a", retry=Retry(max=1, delay_s=delay_s))
    await small.start(job)
    await passes(5)
    hold = await holds.add(small.services, LOCAL, scope, target, pause_retries=True)
    assert await holds.warnings_of(small.services, LOCAL, hold) == []
    await passes(60)
    assert len(small.calls) == 1
    await holds.release(small.services, LOCAL, hold.id, "skip")
    [run] = await small.ended(job, seconds=2)
    assert run.state == "succeeded"
    assert run.attempt == 2


@on_small_cluster()
async def test_without_the_option_a_hold_warns_about_its_pending_retries(small):
    for name in "ab":
        small.script[name, "work"] = [(0, FAILED), (0, DONE)]
        await small.start(await small.job(name, retry=Retry(max=1, delay_s=10)))
    await passes(5)
    hold = await holds.add(small.services, LOCAL, "job", "a")
    [text] = await holds.warnings_of(small.services, LOCAL, hold)
    assert text.startswith("1 retry is pending")
    await passes(10)
    assert ("a", "work", 2) in small.calls


@on_small_cluster()
async def test_a_retry_frees_its_limit_at_once_if_the_hold_began_during_its_attempt(small):
    small.script["a", "work"] = [(2, FAILED)]
    await small.start(await small.job("a", retry=Retry(max=1, delay_s=60), limits=("db",)))
    await passes(1)
    await small.start(await small.job("b", limits=("db",)))
    await holds.add(small.services, LOCAL, "job", "a", pause_retries=True)
    await passes(4)
    assert ("b", "work", 1) in small.calls


@on_small_cluster()
async def test_a_retry_that_is_cancelled_and_paused_between_two_polls_ends(small):
    small.script["a", "work"] = [(0, FAILED)]
    job = await small.job("a", retry=Retry(max=1, delay_s=60))
    run = await small.start(job)
    await passes(2)
    await small.store.request_cancel(run.key, small.clock.now_us())
    await holds.add(small.services, LOCAL, "job", "a", pause_retries=True)
    [run] = await small.ended(job, seconds=15)
    assert run.state == "cancelled"
