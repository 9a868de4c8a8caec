"""Whole nodes on virtual time, whose database goes back to an earlier state without an error."""

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.policies import Retry
from everbell.engine.running import lost_claims
from support.databases.direct import put_back
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster


@pytest.mark.parametrize("state", ["claimed", "running"])
@pytest.mark.parametrize("is_drained", [False, True])
@on_small_cluster(nodes=2)
async def test_a_run_whose_end_the_database_lost_is_recovered(small, state, is_drained):
    job = await small.job("a", schedule="@every 20s")
    await passes(25)
    [done] = await small.rows(job)
    name = next(it.name for it in await small.store.list_nodes() if it.id == done.node)
    if is_drained:
        await small.store.drain(name, "maintenance", small.clock.now_us())
    await put_back(small.store, replace(done, state=state, finished_us=None))
    await passes(30)
    again = await small.store.get_run(done.key)
    assert again.state == "succeeded"
    assert again.attempt == 2
    assert again.token > done.token


@on_small_cluster()
async def test_a_run_is_recovered_while_its_node_waits_for_an_attempt_that_the_database_lost(small):
    small.script["a", "work"] = [(5, FAILED), (0, DONE)]
    run = await small.start(await small.job("a", retry=Retry(max=1, delay_s=3600)))
    await passes(3)
    running = await small.store.get_run(run.key)
    await passes(10)
    await put_back(small.store, running)
    await passes(30)
    assert (await small.store.get_run(run.key)).state == "succeeded"


@on_small_cluster()
async def test_the_oldest_run_of_a_busy_node_is_found_and_the_others_are_left_alone(
    small, monkeypatch
):
    monkeypatch.setattr(lost_claims, "LISTED_MAX", 2)

    job = await small.job("a", overlap="allow")
    small.script["a", "work"] = [(0, DONE), (100, DONE)]
    await small.start(job)
    [done] = await small.ended(job)
    for _ in range(4):
        await small.start(job)
    await put_back(small.store, replace(done, state="running", finished_us=None))
    await passes(30)
    assert [run.attempt for run in await small.rows(job)] == [2, 1, 1, 1, 1]
