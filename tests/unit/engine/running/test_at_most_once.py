"""A run with `delivery="at_most_once"` never begins twice, even if its node dies.

A node claims a slot half a second ahead, and stores the start (`mark_running`) before the action
begins. Time is virtual. A *life* is a node's process: `life.armed = (point, 1)` makes it crash when
it first reaches that point. `small.calls` records each action as (job, kind, attempt).
"""

import asyncio
from functools import partial

import pytest

from everbell.domain.errors import StoreUnknownOutcome
from everbell.domain.times import US
from everbell.engine.base.dependencies import NodeDependencies
from everbell.ports.store import Verdict
from everbell.telemetry.metrics import Metrics
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.virtual.engine_bench import passes
from support.virtual.receivers import SICK, call, run_with_receivers
from support.virtual.small_cluster import CHECK, DONE, on_small_cluster


async def job_with_claimed_slot(small):
    """Create a job, and return it and its first slot 0.2 s before that is due."""
    job = await small.job("a", schedule="@every 20s", delivery="at_most_once")
    slot_us = (await small.store.get_job(job.id)).next_slot_us
    await passes((slot_us - small.clock.now_us()) / US - 0.2)
    [run] = await small.rows(job)
    assert run.state == "claimed"
    return job, slot_us


async def assert_new_node_runs_slot_once(small, job, slot_us):
    small.boot()
    [run] = await small.ended(job, seconds=15)
    assert run.state == "succeeded"
    assert run.attempt == 1
    assert run.key.slot_us == slot_us
    assert len(small.calls) == 1


async def assert_new_node_finds_run_lost(small, job):
    small.boot()
    [run] = await small.ended(job, seconds=15)
    assert run.state == "lost"
    assert run.reason == "node_died"


@on_small_cluster()
async def test_a_run_whose_node_dies_before_its_time_is_taken_over(small):
    job, slot_us = await job_with_claimed_slot(small)

    small.cluster.crash(small.cluster.lives[0], "ahead of its time")

    await assert_new_node_runs_slot_once(small, job, slot_us)


@on_small_cluster()
async def test_a_run_that_had_not_begun_is_taken_over(small):
    life = small.cluster.lives[0]
    life.armed = ("before:mark_running", 1)
    job, slot_us = await job_with_claimed_slot(small)

    await passes(0.5)

    assert life.crashed
    await assert_new_node_runs_slot_once(small, job, slot_us)


@on_small_cluster()
async def test_a_run_whose_node_dies_between_storing_its_start_and_its_action_is_lost(small):
    job = await small.job("a", delivery="at_most_once")
    small.script["a", "work"] = [(9, DONE)]
    small.cluster.lives[0].armed = ("after:mark_running", 1)

    await small.start(job)
    await passes(1)

    await assert_new_node_finds_run_lost(small, job)
    assert small.calls == []


@on_small_cluster()
async def test_a_run_whose_node_dies_during_its_action_is_lost(small):
    job = await small.job("a", delivery="at_most_once")
    small.script["a", "work"] = [(9, DONE)]
    await small.start(job)
    await passes(1)

    small.cluster.crash(small.cluster.lives[0], "running")

    await assert_new_node_finds_run_lost(small, job)
    assert len(small.calls) == 1


@on_small_cluster()
async def test_a_crash_during_the_check_does_not_count_as_a_start(small):
    job = await small.job("a", schedule="@every 20s", delivery="at_most_once", check=CHECK)
    small.script["a", "check"] = [(9, DONE), (0, DONE)]
    while not small.calls:
        await passes(0.5)
    await passes(3)

    small.cluster.crash(small.cluster.lives[0], "during its check")
    small.boot()

    run, *_ = await small.ended(job, seconds=15)
    assert run.state == "succeeded"
    assert run.attempt == 2


@on_small_cluster()
async def test_a_claim_that_is_taken_over_just_before_its_start_is_stored_does_not_begin(small):
    job = await small.job("a", delivery="at_most_once")
    mark_running = small.store.mark_running

    async def take_over_first_attempt_then_mark(runs, *, begins):
        first = [run for run, _ in runs if run.attempt == 1]
        verdicts = [Verdict(run=run, state="queued", reason="node_died") for run in first]
        await small.store.recover(verdicts, small.clock.now_us())
        return await mark_running(runs, begins=begins)

    small.store.mark_running = take_over_first_attempt_then_mark

    await small.start(job)

    [run] = await small.ended(job)
    assert run.state == "succeeded"
    assert run.attempt == 2
    assert small.calls == [("a", "work", 2)]


# --- a job that is stopped while the start of its run is stored ----------------------------------


async def delete(small, job):
    await jobs.delete(small.services, LOCAL, job.id)


async def disable(small, job):
    await jobs.set_enabled(small.services, LOCAL, job.id, enabled=False)


async def hold(small, job):
    await passes(0.001)  # a slot at the very start of a hold would belong to it
    await holds.add(small.services, LOCAL, "job", job.id)


async def late_response():
    await passes(2)


async def lost_response():
    raise StoreUnknownOutcome("the connection broke")


async def job_stopped_after_stored_start(small, stop, respond):
    """Call `stop` when the database has stored the first start, but before the node knows that."""
    job = await small.job("a", schedule="@every 20s", delivery="at_most_once")
    mark_running, responses = small.store.mark_running, []

    async def mark_then_stop(runs, *, begins):
        response = await mark_running(runs, begins=begins)
        responses.append(response)
        if len(responses) == 1:
            await stop(small, job)
            await respond()
        return response

    small.store.mark_running = mark_then_stop
    await passes(30)
    assert responses[0] == ["stored"]
    return job


@on_small_cluster()
async def test_a_run_that_waits_for_the_database_does_not_begin_once_its_job_is_disabled(small):
    job, _ = await job_with_claimed_slot(small)

    small.cluster.faults.outage = True
    await passes(1)
    await disable(small, job)
    small.cluster.faults.outage = False

    [run] = await small.ended(job)
    assert run.state == "skipped"
    assert run.reason == "disabled"
    assert small.calls == []


@pytest.mark.parametrize("respond", [late_response, lost_response])
@on_small_cluster()
async def test_a_run_does_not_begin_if_its_job_is_deleted_after_the_stored_start(small, respond):
    job = await job_stopped_after_stored_start(small, delete, respond)

    assert small.calls == []
    assert await small.rows(job) == []


@pytest.mark.parametrize("respond", [late_response, lost_response])
@on_small_cluster()
async def test_a_run_is_skipped_if_its_job_is_disabled_after_the_stored_start(small, respond):
    job = await job_stopped_after_stored_start(small, disable, respond)

    [run] = await small.rows(job)
    assert small.calls == []
    assert run.state == "skipped"
    assert run.started_us is None


@pytest.mark.parametrize("respond", [late_response, lost_response])
@on_small_cluster()
async def test_a_run_waits_for_the_release_if_it_is_held_after_the_stored_start(small, respond):
    job = await job_stopped_after_stored_start(small, hold, respond)

    [run] = await small.rows(job)
    assert small.calls == []
    assert run.state == "queued"
    assert run.started_us is None

    [active_hold] = await holds.list_all(small.services, LOCAL)
    await holds.release(small.services, LOCAL, active_hold.id, "skip")
    await passes(3)
    assert small.calls == [("a", "work", 1)]


# --- nodes that forget a run, or stop ------------------------------------------------------------


async def job_with_forgotten_run(small):
    """Run a job, but let its node drop the result and the run, as after a bug or a failover."""
    job = await small.job("a", delivery="at_most_once")
    engine = small.cluster.lives[0].engine
    engine.finisher.finish = lambda *_: None
    await small.start(job)
    await passes(1)
    [run] = await small.rows(job)
    inflight = engine.parts.inflight
    inflight.move(inflight.get(run.key), "gone")
    return job


async def restart_the_node(small):
    await small.cluster.stop(small.cluster.lives[0], 5)
    small.boot()


async def search_for_lost_claims(small):
    """Make the node compare its runs with the database's, as it does after a lost response."""
    small.cluster.lives[0].engine.parts.claims.lost.expect()


@pytest.mark.parametrize("discover", [restart_the_node, search_for_lost_claims])
@on_small_cluster()
async def test_a_running_run_that_its_node_has_forgotten_is_lost_and_not_repeated(small, discover):
    job = await job_with_forgotten_run(small)

    await discover(small)

    [run] = await small.ended(job, seconds=15)
    assert run.state == "lost"
    assert len(small.calls) == 1


@pytest.mark.parametrize("is_down", [False, True], ids=["database up", "database down for 2 s"])
@on_small_cluster()
async def test_a_node_that_stops_while_it_stores_a_start_does_not_cancel_the_run(small, is_down):
    job = await small.job("a", delivery="at_most_once")
    mark_running, delays_s = small.store.mark_running, [3]

    async def respond_late_once(runs, *, begins):
        response = await mark_running(runs, begins=begins)
        await passes(delays_s.pop() if delays_s else 0)
        return response

    small.store.mark_running = respond_late_once
    await small.start(job)
    await passes(0.5)

    small.cluster.faults.outage = is_down
    asyncio.get_running_loop().call_later(2, setattr, small.cluster.faults, "outage", False)
    await small.cluster.stop(small.cluster.lives[0], grace_s=1)
    assert small.calls == []

    small.boot()
    [run] = await small.ended(job, seconds=15)
    assert run.state == "succeeded"
    assert small.calls == [("a", "work", 1)]


def test_the_metrics_count_a_lost_run(monkeypatch):
    async def kill_node_during_a_run(world):
        await world.request(await world.job("a", call(SICK, "hangs"), delivery="at_most_once"))
        await passes(1)
        await world.kill()
        await passes(15)

    metrics = Metrics()
    with_metrics = partial(NodeDependencies, observer=metrics)
    monkeypatch.setattr("support.virtual.receivers.NodeDependencies", with_metrics)

    run_with_receivers(kill_node_during_a_run)

    assert metrics.runs == {("lost", "manual"): 1}
