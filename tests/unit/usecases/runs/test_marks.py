"""Marking a slot as done, on whole nodes in virtual time. Each story begins at 08:00 UTC."""

import asyncio

import pytest

from everbell.core.health.health import Examiner
from everbell.domain.errors import ConflictError, ForbiddenError
from everbell.domain.jobs.policies import Misfire, Needs, OnFailure
from everbell.domain.times import US
from everbell.domain.work.marks import is_mark
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.runs import runs
from everbell.usecases.work import marks
from everbell.usecases.work.search.counts import count_of_job
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import FAILED, on_small_cluster

DAILY = "10 0 8 * * *"
"""Its first slot comes 10 seconds after the test begins."""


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
async def test_a_step_that_gave_up_starts_with_a_retry_of_the_mark(small):
    _, report, failed = await failed_extract(small, wait_s=5)
    await small.ended(report)

    mark = await marks.mark_run(small.services, LOCAL, failed.id)
    await runs.retry_downstream(small.services, LOCAL, mark.id)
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
