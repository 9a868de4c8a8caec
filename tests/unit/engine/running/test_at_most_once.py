"""Runs that must not begin twice, when their node dies."""

import asyncio
from functools import partial

import pytest

from everbell.domain.errors import StoreUnknownOutcome
from everbell.domain.job import US
from everbell.engine.base.dependencies import NodeDependencies
from everbell.ports.store import Verdict
from everbell.telemetry.metrics import Metrics
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.virtual.engine_bench import passes
from support.virtual.receivers import SICK, call, run_with_receivers
from support.virtual.small_cluster import CHECK, DONE, on_small_cluster


@pytest.mark.parametrize("point", ["ahead of its time", "before:mark_running"])
@on_small_cluster()
async def test_a_run_that_had_not_begun_is_taken_over(small, point):
    job = await small.job("a", schedule="@every 20s", delivery="at_most_once")
    slot_us = (await small.store.get_job(job.id)).next_slot_us
    life = small.cluster.lives[0]
    life.armed = (point, 1)
    await passes((slot_us - small.clock.now_us()) / US - 0.2)
    [claimed] = await small.rows(job)
    assert claimed.state == "claimed"
    if point.startswith("before"):
        await passes(0.5)
    else:
        small.cluster.crash(life, point)
    assert life.crashed
    small.boot()
    [row] = await small.ended(job, seconds=15)
    assert row.state == "succeeded"
    assert row.attempt == 1
    assert row.key.slot_us == slot_us
    assert len(small.calls) == 1


@pytest.mark.parametrize("point", ["after:mark_running", "running"])
@on_small_cluster()
async def test_a_run_that_may_have_begun_is_lost(small, point):
    job = await small.job("a", delivery="at_most_once")
    small.script["a", "work"] = [(9, DONE)]
    life = small.cluster.lives[0]
    life.armed = (point, 1)
    await small.start(job)
    await passes(1)
    if not life.crashed:
        small.cluster.crash(life, point)
    small.boot()
    [row] = await small.ended(job, seconds=15)
    assert row.state == "lost"
    assert row.reason == "node_died"
    assert len(small.calls) == (point == "running")


@on_small_cluster()
async def test_a_crash_during_the_check_does_not_count_as_a_start(small):
    job = await small.job("a", schedule="@every 20s", delivery="at_most_once", check=CHECK)
    small.script["a", "check"] = [(9, DONE)]
    while not small.calls:
        await passes(0.5)
    await passes(3)
    small.cluster.crash(small.cluster.lives[0], "during its check")
    small.boot()
    row = (await small.ended(job, seconds=15))[0]
    assert row.state == "succeeded"
    assert row.attempt == 2


@on_small_cluster()
async def test_a_claim_that_others_took_does_not_begin(small):
    job = await small.job("a", delivery="at_most_once")
    mark = small.store.mark_running

    async def too_late(runs, now_us, *, begins):
        first = [run for run, _ in runs if run.attempt == 1]
        verdicts = [Verdict(run=run, state="queued", reason="node_died") for run in first]
        await small.store.recover(verdicts, now_us)
        return await mark(runs, now_us, begins=begins)

    small.store.mark_running = too_late
    await small.start(job)
    [row] = await small.ended(job)
    assert row.state == "succeeded"
    assert row.attempt == 2
    assert small.calls == [("a", "work", 2)]


@on_small_cluster()
async def test_a_run_whose_begin_waits_for_the_store_does_not_begin_once_its_job_was_disabled(
    small,
):
    job = await small.job("a", schedule="@every 20s", delivery="at_most_once")
    slot_us = (await small.store.get_job(job.id)).next_slot_us
    await passes((slot_us - small.clock.now_us()) / US - 0.2)
    assert [row.state for row in await small.rows(job)] == ["claimed"]
    small.cluster.faults.outage = True
    await passes(1)
    await jobs.set_enabled(small.services, LOCAL, job.id, enabled=False)
    small.cluster.faults.outage = False
    [row] = await small.ended(job)
    assert row.state == "skipped"
    assert row.reason == "disabled"
    assert small.calls == []


@pytest.mark.parametrize("reply", ["late", "lost"])
@pytest.mark.parametrize(
    ("stop", "left"),
    [("delete", []), ("disable", [("skipped", None)]), ("hold", [("queued", None)])],
)
@on_small_cluster()
async def test_a_run_does_not_start_if_its_job_is_stopped_after_its_start_was_stored(
    small, stop, left, reply
):
    job = await small.job("a", schedule="@every 20s", delivery="at_most_once")
    mark, marks = small.store.mark_running, []

    async def then_stop(runs, now_us, *, begins):
        answers = await mark(runs, now_us, begins=begins)
        marks.append(answers)
        if len(marks) > 1:
            return answers
        if stop == "delete":
            await jobs.delete(small.services, LOCAL, job.id)
        elif stop == "disable":
            await jobs.set_enabled(small.services, LOCAL, job.id, enabled=False)
        else:
            await passes(0.001)  # a slot at the very start of a hold would belong to it
            await holds.add(small.services, LOCAL, "job", job.id)
        if reply == "lost":
            raise StoreUnknownOutcome("the connection broke")
        await passes(2)
        return answers

    small.store.mark_running = then_stop
    await passes(30)
    assert marks[0] == ["stored"]
    assert small.calls == []
    assert [(row.state, row.started_us) for row in await small.rows(job)] == left
    if stop == "hold":
        [hold] = await holds.list_all(small.services, LOCAL)
        await holds.release(small.services, LOCAL, hold.id, "skip")
        await passes(3)
        assert small.calls == [("a", "work", 1)]


@pytest.mark.parametrize("stops", [True, False])
@on_small_cluster()
async def test_a_running_run_that_its_node_has_forgotten_is_lost_and_not_repeated(small, stops):
    job = await small.job("a", delivery="at_most_once")
    life = small.cluster.lives[0]
    life.engine.finisher.finish = lambda *_: None  # as after a bug, or a database failover
    await small.start(job)
    await passes(1)
    [row] = await small.rows(job)
    inflight = life.engine.parts.inflight
    inflight.move(inflight.get(row.key), "gone")
    if stops:
        await small.cluster.stop(life, 5)
        small.boot()
    else:
        life.engine.parts.claims.lost.expect()
    [row] = await small.ended(job, seconds=15)
    assert row.state == "lost"
    assert len(small.calls) == 1


@pytest.mark.parametrize("is_down", [False, True])
@on_small_cluster()
async def test_a_node_that_stops_while_it_stores_a_start_does_not_cancel_the_run(small, is_down):
    job = await small.job("a", delivery="at_most_once")
    mark, marks = small.store.mark_running, []

    async def slowly(runs, now_us, *, begins):
        answers = await mark(runs, now_us, begins=begins)
        marks.append(answers)
        await passes(3 if len(marks) == 1 else 0)
        return answers

    small.store.mark_running = slowly
    await small.start(job)
    await passes(0.5)
    small.cluster.faults.outage = is_down
    asyncio.get_running_loop().call_later(2, setattr, small.cluster.faults, "outage", False)
    await small.cluster.stop(small.cluster.lives[0], 1)
    assert small.calls == []
    small.boot()
    [row] = await small.ended(job, seconds=15)
    assert row.state == "succeeded"
    assert small.calls == [("a", "work", 1)]


def test_the_metrics_count_a_lost_run(monkeypatch):
    async def tell(world):
        await world.request(await world.job("a", call(SICK, "hangs"), delivery="at_most_once"))
        await passes(1)
        await world.kill()
        await passes(15)

    metrics = Metrics()
    with_metrics = partial(NodeDependencies, observer=metrics)
    monkeypatch.setattr("support.virtual.receivers.NodeDependencies", with_metrics)
    run_with_receivers(tell)
    assert metrics.runs == {("lost", "manual"): 1}
