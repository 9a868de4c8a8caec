"""Whole nodes on virtual time: work that didn't happen isn't taken for done."""

from __future__ import annotations

import dataclasses
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.errors import ConflictError, ValidationError
from everbell.domain.job import US, Needs, Then
from everbell.domain.run import Outcome
from everbell.domain.run_input import RunInput
from everbell.domain.times import DAY_US
from everbell.engine.upkeep.retention import Retention
from everbell.usecases import holds
from everbell.usecases.alerts.alerts import report_stalls
from everbell.usecases.context import LOCAL
from everbell.usecases.health.doctor import check_work
from everbell.usecases.jobs import job_warnings, jobs
from everbell.usecases.ledger.backfill import BackfillRequest, backfill
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.ledger.verify import VerifyRequest, verify
from everbell.usecases.runs import runs, skipping
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import BASE_US, DONE, FAILED, on_small_cluster

DAILY = "2 0 8 * * *"
"""The first slot is 2 seconds after the start."""


def worked(small):
    return [name for name, kind, _ in small.calls if kind == "work"]


async def problems(small, after_s=0):
    examiner = Examiner(small.store, small.clock.now_us() + after_s * US)
    return [problem.code for problem in (await examiner.search(None)).values()]


async def move(small, job, to_s):
    request = skipping.SkipRequest(instead=True, at_us=BASE_US + to_s * US)
    return (await skipping.skip(small.services, LOCAL, job, request)).run


async def pipeline(small):
    load = await small.job("load", schedule=DAILY)
    report = await small.job("report", schedule=DAILY, needs=Needs(jobs=("load",), wait_s=20))
    await small.job("send", schedule=DAILY, needs=Needs(jobs=("report",), wait_s=20))
    return load, report


@pytest.mark.parametrize(("to_s", "start_s"), [(1, 10), (5, 10), (15, 15)])
@on_small_cluster()
async def test_a_moved_run_waits_for_its_time_and_for_the_needs_of_its_slot(small, to_s, start_s):
    small.script["load", "work"] = [(8, DONE)]
    _, report = await pipeline(small)
    await move(small, report, to_s)
    await passes(start_s - 1)
    assert worked(small) == ["load"]
    await passes(4)
    assert worked(small) == ["load", "report", "send"]


@pytest.mark.parametrize("is_retried_first", [False, True])
@on_small_cluster()
async def test_a_moved_run_that_gave_up_continues_only_after_a_repair(small, is_retried_first):
    small.script["load", "work"] = [(0, FAILED), (1, DONE)]
    load, report = await pipeline(small)
    moved = await move(small, report, 5)
    await passes(30)
    if is_retried_first:
        await runs.retry(small.services, LOCAL, moved.id)
        await passes(3)
    assert worked(small) == ["load"]
    [failed] = await small.rows(load)
    await runs.retry_downstream(small.services, LOCAL, failed.id)
    await passes(8)
    assert worked(small) == ["load", "load", "report", "send"]


@on_small_cluster()
async def test_a_moved_run_waits_while_its_job_is_disabled(small):
    job = await small.job("a", schedule=DAILY)
    await move(small, job, 5)
    await jobs.set_enabled(small.services, LOCAL, job.id, enabled=False)
    await passes(10)
    assert worked(small) == []
    assert await problems(small, after_s=700) == []
    await jobs.set_enabled(small.services, LOCAL, job.id, enabled=True)
    await passes(5)
    assert worked(small) == ["a"]


@pytest.mark.parametrize("count", [1, 25])
@on_small_cluster()
async def test_a_slot_behind_runs_with_input_is_overdue_until_a_run_without_input(small, count):
    small.script["bill", "work"] = [(5, DONE), (0, DONE)]
    job = await small.job("bill", schedule=DAILY)
    for customer in range(count):
        await runs.trigger(small.services, job, given=RunInput(data=customer))
        await passes(1)
    await passes(10)
    await report_stalls(small.services)
    assert await problems(small) == []
    assert await problems(small, after_s=700) == ["missed"]
    await small.store.purge(small.clock.now_us(), 1000)
    assert await problems(small, after_s=700) == ["missed"]
    await small.start(job)
    await passes(2)
    assert await problems(small, after_s=700) == []


@on_small_cluster()
async def test_a_manual_run_without_input_does_the_work_of_the_slot_behind_it(small):
    small.script["bill", "work"] = [(5, DONE)]
    await small.start(await small.job("bill", schedule=DAILY))
    await passes(10)
    assert await problems(small, after_s=700) == []


@on_small_cluster()
async def test_the_wait_of_held_slots_counts_from_their_release(small):
    small.script["a", "work"] = [(3000, DONE)]
    job = await small.job("a", schedule="@every 60s")
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(800)
    await holds.release(small.services, LOCAL, hold.id, "each")
    assert await problems(small) == []
    await passes(70)
    assert await problems(small) == []
    await passes(600)
    assert await problems(small) == ["hanging"]


@pytest.mark.parametrize("options", [{"limits": ("db",)}, {"overlap": "replace"}])
@on_small_cluster()
async def test_a_delayed_follower_costs_no_slot_and_is_not_replaced(small, options):
    small.script["b", "work"] = [(5 if "overlap" in options else 0, DONE), (0, DONE)]
    follower = await small.job("b", schedule="@every 4s", **options)
    await small.start(await small.job("a", then=(Then(job="b", delay_s=18),)))
    await passes(22)
    rows = await small.rows(follower)
    assert [row.state for row in rows if row.parent] == ["succeeded"]
    assert "skipped" not in {row.state for row in rows}


@on_small_cluster()
async def test_replace_cancels_only_the_oldest_of_several_allowed_runs(small):
    small.script["a", "work"] = [(100, DONE)]
    job = await small.job("a", schedule="@every 10s", overlap="replace", max_running=3)
    await passes(45)
    assert [row.state for row in await small.rows(job)] == ["cancelled", *["running"] * 3]


@on_small_cluster()
async def test_a_link_to_a_job_on_each_machine_is_reported_for_both_jobs(small):
    text = "`reload` doesn't run after `renew`"
    reload = await small.job("reload", run_on="each")
    renew = await small.job("renew", then=(Then(job="reload"),))
    for saved in ([reload], [renew], [reload, renew]):
        assert str(await job_warnings.of_jobs(small.services, LOCAL, saved)).count(text) == 1
    for job in (reload, renew):
        assert text in str((await why(small.services, job, None)).facts)
    assert text in str(await check_work(small.store, small.clock.now_us()))


@on_small_cluster()
async def test_backfill_does_not_repeat_a_run_that_had_nothing_to_do(small):
    small.script["a", "work"] = [(0, Outcome(state="skipped", reason="nothing_to_do"))]
    job = await small.job("a", schedule=DAILY)
    await passes(5)
    request = BackfillRequest(from_us=BASE_US, to_us=small.clock.now_us())
    assert (await backfill(small.services, LOCAL, job, request)).slots == ()


@on_small_cluster()
async def test_backfill_of_a_job_on_each_machine_points_to_its_copies(small):
    job = await small.job("a", schedule=DAILY, run_on="each")
    request = BackfillRequest(from_us=BASE_US, to_us=BASE_US)
    with pytest.raises(ConflictError, match="runs on each machine"):
        await backfill(small.services, LOCAL, job, request)


async def job_after_forty_days(small):
    """Return a daily job whose slots are decided, and whose expired runs are deleted."""
    job = await small.job("a", schedule=DAILY)
    await passes(5)
    small.cluster.crash(small.cluster.lives[0], "by the test")
    await passes(40 * DAY_US / US)
    small.boot()
    await passes(30)
    clock = SimpleNamespace(agrees_with_database=lambda: True, certain_us=small.clock.now_us)
    await Retention(clock, small.store, history_days=30, audit_days=30).step()
    return await small.store.get_job(job.id)


@on_small_cluster()
async def test_deleted_history_stays_unknown_after_the_setting_is_raised(small):
    job = await job_after_forty_days(small)
    settings = small.services.settings
    settings = replace(settings, engine=replace(settings.engine, history_days=90))
    services = dataclasses.replace(small.services, settings=settings)
    assert (await verify(services, LOCAL, VerifyRequest())).findings == ()
    request = BackfillRequest(from_us=BASE_US, to_us=BASE_US + DAY_US)
    with pytest.raises(ValidationError, match="deleted"):
        await backfill(services, LOCAL, job, request)
    newer = await small.job("newer", schedule=DAILY)
    assert len((await backfill(services, LOCAL, newer, request)).slots) == 1


@on_small_cluster()
async def test_verify_reports_an_empty_ledger(small):
    await job_after_forty_days(small)
    await small.store.purge(small.clock.now_us(), 1000)
    assert (await verify(small.services, LOCAL, VerifyRequest())).unexplained == 1
