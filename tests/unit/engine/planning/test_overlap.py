"""Whole nodes on virtual time: runs that have ended, but whose results are still being stored."""

from functools import partial

import pytest

from everbell.config.schema import Engine
from everbell.domain.errors import StoreUnavailable, StoreUnknownOutcome
from everbell.domain.times import US
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.runs.skipping import SkipRequest, skip
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import BASE_US, DONE, on_small_cluster


def slow_down(small, *, finish_s, reply_s=0.0):
    """Delay the commit of results, and the reply to the query for due jobs."""
    store = small.cluster.lives[0].engine.dependencies.store
    finish, due = store.finish, store.due

    async def finish_late(*args):
        await passes(finish_s)
        return await finish(*args)

    async def reply_late(*args, **kwargs):
        found = await due(*args, **kwargs)
        await passes(reply_s)
        return found

    store.finish, store.due = finish_late, reply_late


@pytest.mark.parametrize("finish_s", [0.0, 0.1, 0.2, 0.3, 0.5])
@pytest.mark.parametrize("reply_s", [0.1, 0.2, 0.3])
@on_small_cluster()
async def test_a_result_that_is_stored_while_due_jobs_are_read_does_not_skip_a_slot(
    small, finish_s, reply_s
):
    slow_down(small, finish_s=finish_s, reply_s=reply_s)
    small.script["a", "work"] = [(9.9, DONE), (0, DONE)]
    job = await small.job("a", schedule="@every 10s", anchor_us=BASE_US)
    await passes(25)
    first, second = await small.rows(job)
    assert first.finished_us < second.key.slot_us
    assert second.state == "succeeded"


@pytest.mark.parametrize("capacity", [{"overlap": "allow"}, {"max_running": 100}])
@on_small_cluster()
async def test_a_job_whose_runs_end_all_the_time_still_gets_its_slots(small, capacity):
    slow_down(small, finish_s=0.2)
    small.script["a", "work"] = [(it / 10 + 0.05, DONE) for it in range(90)] + [(0, DONE)]
    job = await small.job("a", schedule="@every 2s", anchor_us=BASE_US, **capacity)
    for _ in range(90):
        await small.start(job)
    await passes(11)
    slots = [row for row in await small.rows(job) if row.trigger == "schedule"]
    assert [row.state for row in slots[:5]] == ["succeeded"] * 5
    assert max(row.started_us - row.key.slot_us for row in slots[:5]) < US / 2


async def job_with_a_run_to_replace(small):
    """Return a job whose run of second 10 still runs at its next slot, which is 8 s away."""
    small.script["a", "work"] = [(100, DONE), (0, DONE)]
    job = await small.job("a", schedule="@every 10s", anchor_us=BASE_US, overlap="replace")
    await passes(11.5)
    return job


@on_small_cluster()
async def test_runs_that_were_moved_to_later_neither_replace_nor_are_replaced(small):
    job = await job_with_a_run_to_replace(small)
    for slot_us in (BASE_US + 100 * US, BASE_US + 200 * US):
        request = SkipRequest(slot_us, instead=True, at_us=slot_us + US)
        await skip(small.services, LOCAL, job, request)
    await passes(12)
    states = [row.state for row in await small.rows(job) if row.state != "skipped"]
    assert states == ["cancelled", "succeeded", "queued", "queued"]


@on_small_cluster()
async def test_a_locked_run_is_replaced_when_the_lock_ends(small):
    async def locked(*_):
        raise StoreUnavailable("locked")

    job = await job_with_a_run_to_replace(small)
    store = small.cluster.lives[0].store
    request_cancel = store.request_cancel
    store.request_cancel = locked
    await passes(10)
    await small.start(job)
    store.request_cancel = request_cancel
    await passes(4)
    states = [row.state for row in await small.rows(job)]
    assert states == ["cancelled", "succeeded", "succeeded"]


@on_small_cluster()
async def test_a_slot_that_a_hold_has_just_stopped_replaces_nothing(small):
    job = await job_with_a_run_to_replace(small)
    await small.start(job)
    store = small.cluster.lives[0].store
    decide = store.decide

    async def decide_after_hold(*args):
        await holds.add(small.services, LOCAL, "all")
        return await decide(*args)

    store.decide = decide_after_hold
    await passes(12)
    assert [row.state for row in await small.rows(job)] == ["running", "queued"]


@pytest.fixture
def batches_of_one(monkeypatch):
    """Nodes start with a batch size of 1."""
    monkeypatch.setattr("support.virtual.small_cluster.Engine", partial(Engine, batch_size=1))


@pytest.mark.usefixtures("batches_of_one")
@on_small_cluster()
async def test_a_small_batch_size_does_not_limit_what_is_replaced(small):
    job = await job_with_a_run_to_replace(small)
    await passes(12)
    assert [row.state for row in await small.rows(job)] == ["cancelled", "succeeded"]


@on_small_cluster()
async def test_a_slot_replaces_a_run_although_the_reply_to_its_decision_was_lost(small):
    job = await job_with_a_run_to_replace(small)
    store = small.cluster.lives[0].store
    decide = store.decide

    async def decide_without_reply(*args):
        await decide(*args)
        raise StoreUnknownOutcome("lost")

    store.decide = decide_without_reply
    await passes(12)
    assert [row.state for row in await small.rows(job)] == ["cancelled", "succeeded"]


@on_small_cluster(roles=(("scheduler",), ("worker",)))
async def test_a_run_on_another_node_is_replaced_although_the_first_request_was_lost(small):
    job = await job_with_a_run_to_replace(small)
    store = small.cluster.lives[0].store
    request_cancel = store.request_cancel

    async def get_lost(*_):
        store.request_cancel = request_cancel
        raise StoreUnknownOutcome("lost")

    store.request_cancel = get_lost
    await passes(15)
    assert [row.state for row in await small.rows(job)] == ["cancelled", "succeeded"]
