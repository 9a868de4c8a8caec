"""Marking a slot as done, on whole nodes in virtual time. Each story begins at 08:00 UTC."""

import asyncio
from datetime import date

import pytest

from everbell.core.health.health import Examiner
from everbell.domain.errors import ConflictError, ForbiddenError
from everbell.domain.jobs.policies import Misfire, Needs, OnFailure, Then
from everbell.domain.times import US
from everbell.domain.work.marks import is_mark
from everbell.usecases import holds
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.work import marks, undone_work
from everbell.usecases.work.search.counts import count_of_job
from everbell.usecases.work.selection import Cursor, WorkSelection
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import FAILED, on_small_cluster

DAILY = "10 0 8 * * *"
"""Its first slot comes 10 seconds after the test begins."""
TODAY = date(2027, 1, 15)


async def failed_extract(small, *, wait_s=3600, **fields):
    """Let `extract` fail while `report` needs it. Return both jobs, and the failed run."""
    small.script["extract", "work"] = [(0, FAILED)]
    extract = await small.job("extract", schedule=DAILY, **fields)
    needs = Needs(jobs=("extract",), wait_s=wait_s)
    report = await small.job("report", schedule=DAILY, needs=needs)
    [failed] = await small.ended(extract)
    return extract, report, failed


def started_jobs(small):
    return [name for name, _, _ in small.calls]


async def listed_jobs(small):
    cursor = Cursor(small.clock.now_us())
    slots, _ = await undone_work.list_slots(small.services, LOCAL, WorkSelection(), cursor, 10)
    return [slot.job.name for slot in slots]


async def problems_of(small, job):
    stored = await small.store.get_job(job.id)
    return await Examiner(small.store, small.clock.now_us()).problems(stored)


@on_small_cluster()
async def test_a_mark_starts_the_waiting_step_but_not_its_own_job(small):
    _, report, failed = await failed_extract(small)

    mark = await marks.mark_run(small.services, LOCAL, failed.id, "loaded by hand")
    await small.ended(report)

    assert started_jobs(small) == ["extract", "report"]
    assert is_mark(mark)
    assert mark.started_us is None  # so it has no duration


@on_small_cluster()
async def test_a_mark_ends_the_problem_of_its_job(small):
    extract, _, failed = await failed_extract(small, misfire=Misfire(policy="all"))

    await marks.mark_run(small.services, LOCAL, failed.id)

    assert await problems_of(small, extract) == []
    assert (await count_of_job(small.services, extract)).failed == 0


@on_small_cluster()
async def test_marking_an_earlier_slot_leaves_a_later_failure(small):
    small.script["extract", "work"] = [(0, FAILED)]
    extract = await small.job("extract", schedule="@every 20s")
    earlier, _ = await small.ended(extract, 2)

    await marks.mark_run(small.services, LOCAL, earlier.id)

    assert [problem.code for problem in await problems_of(small, extract)] == ["failed"]


@on_small_cluster()
async def test_a_parked_job_stays_parked(small):
    extract, _, failed = await failed_extract(small, on_failure=OnFailure(park_after=1))

    await marks.mark_run(small.services, LOCAL, failed.id)

    assert (await small.store.get_job(extract.id)).parked


@on_small_cluster()
async def test_repeated_marks_store_one_run(small):
    extract, _, failed = await failed_extract(small)

    at_once = (marks.mark_run(small.services, LOCAL, failed.id) for _ in range(3))
    answers = [*await asyncio.gather(*at_once)]
    answers.append(await marks.mark_run(small.services, LOCAL, failed.id))

    _, mark = await small.rows(extract)
    assert answers == [mark] * 4


@on_small_cluster()
async def test_a_mark_resumes_a_step_that_gave_up(small):
    _, report, failed = await failed_extract(small, wait_s=5)
    await small.ended(report)

    await marks.mark_run(small.services, LOCAL, failed.id)
    await small.ended(report, 2)

    assert started_jobs(small) == ["extract", "report"]


@on_small_cluster()
async def test_a_slot_inside_a_range_of_missed_slots_can_be_marked(small):
    job = await small.job("export", schedule="@hourly", misfire=Misfire(policy="all", window_s=60))
    await small.cluster.stop(small.cluster.lives[0], 5)
    await passes(20.5 * 3600)
    small.boot()
    [missed] = await small.ended(job)

    await marks.mark_slot(small.services, LOCAL, job, missed.key.slot_us + 3 * 3600 * US)

    assert (await count_of_job(small.services, job)).failed == missed.count - 1
    assert small.calls == []


@pytest.mark.parametrize(
    ("choice", "later_runs"), [("each", 3), ("once", 1), ("auto", 3), ("skip", 0)]
)
@on_small_cluster()
async def test_the_release_of_a_hold_leaves_out_a_marked_slot(small, choice, later_runs):
    job = await small.job("export", schedule="*/20 * * * * *", misfire=Misfire(policy="all"))
    hold = await holds.add(small.services, LOCAL, "job", "export")
    await passes(85)
    marked_us = job.next_slot_us + 20 * US

    await marks.mark_slot(small.services, LOCAL, job, marked_us)
    await holds.release(small.services, LOCAL, hold.id, choice)
    await passes(5)

    assert marked_us not in [request.slot_us for request in small.given]
    assert len(small.given) == later_runs


@on_small_cluster()
async def test_a_slot_in_the_future_is_refused(small):
    job = await small.job("export", schedule=DAILY)

    with pytest.raises(ConflictError, match="has no scheduled run for"):
        await marks.mark_date(small.services, LOCAL, job, TODAY)


@on_small_cluster()
async def test_a_date_is_that_of_the_jobs_zone(small):
    small.script["export", "work"] = [(0, FAILED)]
    job = await small.job("export", schedule="10 0 22 * * *", timezone="Pacific/Honolulu")
    [failed] = await small.ended(job)

    mark = await marks.mark_date(small.services, LOCAL, job, date(2027, 1, 14))

    assert mark.key.slot_us == failed.key.slot_us


@on_small_cluster()
async def test_a_date_with_several_slots_is_refused(small):
    job = await small.job("export", schedule="10 0 8,20 * * *")
    await small.ended(job)

    with pytest.raises(ConflictError, match="has several scheduled runs on 2027-01-15"):
        await marks.mark_date(small.services, LOCAL, job, TODAY)


async def marked_chain(small, on="success", **fields):
    """Mark a failed `extract` that `load` follows, and return `load`."""
    load = await small.job("load", **fields)
    small.script["extract", "work"] = [(0, FAILED)]
    extract = await small.job("extract", schedule=DAILY, then=(Then(job="load", on=on),))
    [failed] = await small.ended(extract)
    await passes(2)
    await marks.mark_run(small.services, LOCAL, failed.id)
    await passes(5)
    return await small.store.get_job(load.id)


@on_small_cluster()
async def test_a_mark_lists_its_follower_without_starting_or_parking_it(small):
    load = await marked_chain(small, on_failure=OnFailure(park_after=1))

    assert started_jobs(small) == ["extract"]
    assert await listed_jobs(small) == ["load"]
    assert not load.parked
    assert load.failures == 0


@on_small_cluster()
async def test_a_retry_of_failed_work_runs_the_follower_of_a_mark(small):
    load = await marked_chain(small, delivery="at_most_once")

    await small.retry_failed()
    await small.ended(load, 2)

    assert started_jobs(small) == ["extract", "load"]
    assert await listed_jobs(small) == []


@on_small_cluster()
async def test_marking_a_listed_follower_lists_the_next_one(small):
    await small.job("report")
    load = await marked_chain(small, then=(Then(job="report"),))
    [listed] = await small.rows(load)

    await marks.mark_run(small.services, LOCAL, listed.id)

    assert await listed_jobs(small) == ["report"]


@on_small_cluster()
async def test_a_follower_that_has_succeeded_is_not_listed(small):
    load = await marked_chain(small, on="always")

    assert [run.state for run in await small.rows(load)] == ["succeeded"]


@on_small_cluster()
async def test_a_follower_whose_slot_needs_the_marked_job_only_runs_that_slot(small):
    load = await marked_chain(small, schedule=DAILY, needs=Needs(jobs=("extract",)))

    assert [run.state for run in await small.rows(load)] == ["succeeded"]


@on_small_cluster()
async def test_a_time_without_a_slot_is_refused(small):
    extract, _, failed = await failed_extract(small)

    with pytest.raises(ConflictError, match="has no scheduled run for"):
        await marks.mark_slot(small.services, LOCAL, extract, failed.key.slot_us - US)


@on_small_cluster()
async def test_work_that_is_under_way_is_refused(small):
    _, report, _ = await failed_extract(small)
    [waiting] = await small.rows(report)

    with pytest.raises(ConflictError, match="is still going to do this work"):
        await marks.mark_run(small.services, LOCAL, waiting.id)


@on_small_cluster()
async def test_a_manual_run_is_refused(small):
    small.script["sync", "work"] = [(0, FAILED)]
    job = await small.job("sync")
    await small.start(job)
    [failed] = await small.ended(job)

    with pytest.raises(ConflictError, match="isn't scheduled work"):
        await marks.mark_run(small.services, LOCAL, failed.id)


@on_small_cluster()
async def test_the_right_to_start_runs_is_not_enough(small):
    _, _, failed = await failed_extract(small)

    with pytest.raises(ForbiddenError):
        await marks.mark_run(small.services, Actor(name="ci", scopes=("read", "run")), failed.id)
