"""Whole nodes on virtual time: when the wait for other jobs ends."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from everbell.domain.job import US, Needs
from everbell.shapes.job import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import (
    BASE_US,
    DONE,
    FAILED,
    on_small_cluster,
)

DAILY = "2 0 8 * * *"
SLOT = BASE_US + 2 * US


async def pipeline(small, wait_s, *script, schedule=DAILY):
    small.script["load", "work"] = list(script)
    await small.job("load", schedule=schedule)
    return await small.job("bill", schedule=schedule, needs=Needs(jobs=("load",), wait_s=wait_s))


async def outage(small, how, seconds):
    lives = list(small.cluster.lives.items())
    for _, life in lives:
        if how == "stop":
            await small.cluster.stop(life, 0)
        elif how == "crash":
            small.cluster.crash(life, "test")
        else:
            small.cluster.cut(life, "silent")
    await passes(seconds)
    for slot, life in lives:
        if how == "no database":
            small.cluster.cut(life, "open")
        else:
            small.boot(slot)


async def set_wait(small, job, wait_s):
    def edit(old):
        return Draft(definition=replace(old.definition, needs=Needs(jobs=("load",), wait_s=wait_s)))

    await jobs.change(small.services, LOCAL, job.id, edit)


async def waited_s(small, job):
    run = (await small.ended(job, seconds=600))[0]
    assert run.state == "failed"
    assert run.reason == "needs"
    return (run.finished_us - SLOT) / US


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("how", ["crash", "stop", "no database"])
@on_small_cluster()
async def test_a_pipeline_continues_after_an_outage_that_is_longer_than_its_wait(small, how, nodes):
    # Without its database, a node continues the needed run.
    first_s = 64 if how == "no database" else 4
    bill = await pipeline(small, 10, (first_s, DONE), (4, DONE))
    await passes(3)
    await outage(small, how, 60)
    assert [run.state for run in await small.ended(bill)] == ["succeeded"]


@pytest.mark.parametrize("how", ["crash", "stop", "no database"])
@on_small_cluster()
async def test_only_the_rest_of_the_wait_follows_an_outage(small, how):
    bill = await pipeline(small, 100, (0, FAILED))
    await passes(60)
    await outage(small, how, 200)
    assert 300 <= await waited_s(small, bill) < 320


@on_small_cluster()
async def test_the_time_in_which_a_node_only_finishes_its_runs_is_an_outage(small):
    small.script["backup", "work"] = [(200, DONE)]
    await small.start(await small.job("backup"))
    bill = await pipeline(small, 45, (0, FAILED))
    await passes(10)
    engine = small.cluster.lives[0].engine
    engine.step_aside(4711)
    finishing = asyncio.create_task(engine.finish_runs())
    await passes(75)
    small.boot(1)
    assert 120 <= await waited_s(small, bill) < 125
    await finishing


@on_small_cluster(nodes=2)
async def test_restarting_one_of_two_nodes_does_not_extend_the_wait(small):
    bill = await pipeline(small, 100, (0, FAILED))
    await passes(10)
    small.cluster.crash(small.cluster.lives[0], "test")
    await passes(50)
    small.boot(0)
    assert 100 <= await waited_s(small, bill) < 102


@pytest.mark.parametrize(
    ("schedule", "waits", "end_s"),
    [
        (DAILY, [200], 200),
        (DAILY, [30], 30),
        (DAILY, [200, 40], 40),
        (DAILY, [1], 8),
        ("2 */2 * * * *", [500], 108),
    ],
)
@pytest.mark.system
@on_small_cluster(nodes=2)
async def test_changing_the_wait_moves_its_end_for_runs_that_wait(small, schedule, waits, end_s):
    bill = await pipeline(small, 60, (0, FAILED), schedule=schedule)
    for wait_s in waits:
        await passes(9.5)
        await set_wait(small, bill, wait_s)
    assert end_s <= await waited_s(small, bill) < end_s + 2


@on_small_cluster()
async def test_a_retry_waits_from_its_own_start_when_the_wait_changes(small):
    bill = await pipeline(small, 10, (0, FAILED))
    [gave_up] = await small.ended(bill)
    await runs.retry(small.services, LOCAL, gave_up.id)
    await set_wait(small, bill, 50)
    _, retry = await small.ended(bill, 2)
    assert 50 * US <= retry.finished_us - gave_up.finished_us < 52 * US


@on_small_cluster()
async def test_a_wait_that_was_lengthened_during_an_outage_counts(small):
    bill = await pipeline(small, 10, (0, FAILED))
    await passes(5)
    await small.cluster.stop(small.cluster.lives[0], 0)
    await set_wait(small, bill, 100)
    await passes(50)
    small.boot()
    assert 150 <= await waited_s(small, bill) < 155
