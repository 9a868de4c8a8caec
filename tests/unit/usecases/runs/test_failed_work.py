"""Whole nodes on virtual time: which work is listed, and what its target receives."""

import asyncio
import dataclasses
from collections import Counter

import pytest

from everbell.core.health import records
from everbell.core.health.health import Examiner
from everbell.domain.job import US, Definition, Needs, NotifyAction, OnFailure, Then
from everbell.domain.run_input import RunInput
from everbell.domain.runs.work import FailedCount
from everbell.domain.times import iso
from everbell.engine.upkeep import retention
from everbell.usecases.alerts.health_alerts import report_health
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.backfill import BackfillRequest, backfill
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.runs import failed_work, future_runs, runs
from everbell.usecases.runs.skipping import SkipRequest, skip
from everbell.usecases.runs.work_requests import Cursor, WorkSelection
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import (
    BASE_US,
    DONE,
    FAILED,
    on_small_cluster,
)

ALL = WorkSelection()


async def undone(small):
    return await failed_work.count(small.services, LOCAL, ALL)


async def retry_all(small, **options):
    cursor, amount = Cursor(small.clock.now_us()), 0
    while cursor:
        page = await failed_work.retry(small.services, LOCAL, ALL, cursor, **options)
        cursor, amount = page.next, amount + page.amount
        await passes(0.3)
    return amount


@on_small_cluster()
async def test_each_reminder_arrives_once_under_its_first_id_however_often_it_is_retried(
    small, monkeypatch
):
    monkeypatch.setattr(failed_work, "PAGE", 3)
    monkeypatch.setattr(retention, "PURGE_MAX", 3)

    job, ids = await small.job("remind", overlap="allow"), {}
    small.script["remind", "work"] = [(0, FAILED)]
    for number in range(8):
        given = RunInput(data=number)
        run = await future_runs.run_at(small.services, LOCAL, job, BASE_US + US, given=given)
        ids[number] = run.id
    await small.ended(job, 8)
    assert await retry_all(small) == 8
    await small.ended(job, 16)

    small.script["remind", "work"] = [(0.4, DONE)]
    await small.start(job)
    await small.ended(job, 17)
    assert await undone(small) == FailedCount(failed=8)
    small.given.clear()
    await runs.retry(small.services, LOCAL, ids[5])
    assert sum(await asyncio.gather(retry_all(small), retry_all(small))) == 7
    await small.ended(job, 25)
    assert await retry_all(small) == 0
    assert Counter((call.data, call.work_id) for call in small.given) == Counter(ids.items())
    assert await undone(small) == FailedCount()
    small.cluster.lives[0].engine.retention.wake()  # it would wait for an hour
    await passes(1)
    assert await small.store.settled_work(10) == {}


@on_small_cluster()
async def test_the_work_of_a_parked_job_is_retried_only_if_stopped_jobs_are_included(small):
    job = await small.job("remind", on_failure=OnFailure(park_after=1))
    small.script["remind", "work"] = [(0, FAILED), (0, DONE)]
    await runs.trigger(small.services, job, given=RunInput(data=1))
    await small.ended(job)
    [job] = await small.store.get_jobs([job.id])
    assert job.enabled
    assert job.parked

    handled = await failed_work.retry(small.services, LOCAL, ALL, Cursor(small.clock.now_us()))
    assert handled.amount == 0
    assert handled.left_out == {"stopped": 1}
    assert await retry_all(small, include=["stopped"]) == 1
    assert [run.state for run in await small.ended(job, 2)] == ["failed", "succeeded"]


@on_small_cluster()
async def test_work_that_fails_again_during_a_pass_waits_for_the_next_pass(small):
    job = await small.job("remind")
    small.script["remind", "work"] = [(1, FAILED)]
    await runs.trigger(small.services, job, given=RunInput(data=1))
    await small.ended(job)
    cursor = Cursor(small.clock.now_us())
    assert (await failed_work.retry(small.services, LOCAL, ALL, cursor)).amount == 1
    await small.ended(job, 2)

    # A client repeats its request with the same cursor, for example after a lost response.
    assert (await failed_work.retry(small.services, LOCAL, ALL, cursor)).amount == 0
    assert await retry_all(small) == 1


@on_small_cluster()
async def test_retries_that_end_together_share_their_reads_and_writes(small, monkeypatch):
    calls = Counter()

    def slowly(method):
        async def call(*args, **options):
            calls[method.__name__] += 1
            await passes(0.01)
            return await method(*args, **options)

        return call

    job = await small.job("remind", overlap="allow")
    small.script["remind", "work"] = [(1, FAILED)]
    small.services.checks["notify"] = lambda _: None
    alert = Definition(name="ops", action=NotifyAction(to=("ops@example.com",)))
    await jobs.create(small.services, LOCAL, [jobs.Draft(definition=alert)])
    for number in range(40):
        await runs.trigger(small.services, job, given=RunInput(data=number))
    await small.ended(job, 40)
    monkeypatch.setattr(records, "store_record", slowly(records.store_record))
    monkeypatch.setattr(Examiner, "facts", slowly(Examiner.facts))
    await retry_all(small)
    await small.ended(job, 80)
    assert 0 < calls["store_record"] < 10
    assert 0 < calls["facts"] < 10


@on_small_cluster()
async def test_only_work_that_no_other_run_makes_good_is_listed(small):
    follower = await small.job("follower")
    recurring = await small.job(
        "recurring", schedule="2 0 8 * * *", then=(Then("follower", "always"),)
    )
    once = await small.job("once", schedule="2 0 8 * * *", repeat=False)
    at = await small.job("at", schedule=f"@at {iso(BASE_US + 2 * US)}")
    plain, fed = await small.job("plain"), await small.job("fed")
    for job in (follower, recurring, once, at, plain, fed):
        small.script[job.name, "work"] = [(0, FAILED), (0, DONE)]
    lost = await small.job("lost", delivery="at_most_once")
    small.script["lost", "work"] = [(60, DONE), (0, DONE)]
    await small.start(plain)
    for job in (fed, lost):
        await runs.trigger(small.services, job, given=RunInput(args=("x",)))
    await small.ended(follower)
    small.cluster.crash(small.cluster.lives[0], "test")
    small.boot()
    await small.ended(lost)

    small.given.clear()
    await backfill(small.services, LOCAL, at, BackfillRequest(BASE_US, BASE_US + 3 * US))
    assert await retry_all(small) == 2
    assert await retry_all(small, include=["at_most_once"]) == 1
    await passes(2)
    assert sorted(call.job_name for call in small.given) == ["at", "fed", "lost", "once"]
    assert await undone(small) == FailedCount()


@pytest.mark.parametrize("at_s", [None, 12])
@pytest.mark.parametrize("outcome", [DONE, FAILED])
@pytest.mark.parametrize("has_links", [True, False], ids=["linked", "as release 1.2 stores it"])
@on_small_cluster()
async def test_the_result_of_a_moved_run_is_that_of_its_slot(small, at_s, outcome, has_links):
    calc = await small.job("calc", schedule="5 0 8 * * *")
    pay = await small.job("pay", schedule="8 0 8 * * *", needs=Needs(jobs=("calc",)))
    small.script["calc", "work"] = [(0, outcome), (0, DONE)]
    request = SkipRequest(instead=True, at_us=at_s and BASE_US + at_s * US)
    moved = await skip(small.services, LOCAL, calc, request)
    if not has_links:
        small.store._data.links.clear()
    await passes(15)
    deciding = moved.run
    if outcome is FAILED:
        assert [run.state for run in await small.rows(pay)] == ["queued"]
        command = "failed retry" if at_s else f"run retry {moved.run.id}"
        assert command in (await why(small.services, pay)).hint
        deciding = (await runs.retry_downstream(small.services, LOCAL, moved.run.id)).run
        if not has_links:
            small.store._data.links.clear()
    assert [run.state for run in await small.ended(pay)] == ["succeeded"]
    assert {call.work_id for call in small.given[:-1]} == {moved.row.id}
    filled = await backfill(small.services, LOCAL, calc, BackfillRequest(BASE_US, BASE_US + 9 * US))
    assert filled.done == 1
    assert filled.slots == ()
    explained = await why(small.services, calc, moved.row.key.slot_us)
    assert f"run {deciding.id} (succeeded)" in str(explained.facts)
    assert "job run" not in explained.hint


@on_small_cluster()
async def test_a_slot_that_gave_way_to_a_cancelled_manual_run_is_named_and_needs_attention(small):
    job, warnings = await small.job("monthly", schedule="3 0 8 * * *"), []
    small.script["monthly", "work"] = [(60, DONE), (0, DONE)]
    manual = await small.start(job)
    await passes(5)
    await runs.cancel(dataclasses.replace(small.services, warn=warnings.append), LOCAL, manual.id)
    await small.ended(job, 2)
    assert "--include scheduled --include never_ran --job monthly`" in warnings[0]

    async def problems():
        examiner = Examiner(small.store, small.clock.now_us())
        return [problem.code for problem in (await examiner.search(None)).values()]

    await passes(610)
    assert await problems() == ["missed"]
    await report_health(small.services)
    await small.store.purge(small.clock.now_us(), 10)
    assert await problems() == ["missed"]
    await small.start(job)
    await small.ended(job)
    assert await problems() == []
