"""Work that didn't happen isn't taken for done.

Whole nodes run on a virtual clock that starts at 08:00:00, and a test begins half a second later.
`small.script` has the (seconds, outcome) of a job's runs, and repeats the last one; without a
script, a run succeeds at once. Work is *overdue*, and so a problem, 600 seconds after its time.
"""

import dataclasses
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.errors import ConflictError, ValidationError
from everbell.domain.jobs.policies import Needs, Then
from everbell.domain.run import Outcome
from everbell.domain.run_input import RunInput
from everbell.domain.times import DAY_US, US
from everbell.engine.upkeep.retention import Retention
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.health.checks import definitions
from everbell.usecases.jobs import job_warnings, jobs
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.ledger.verify import VerifyRequest, verify
from everbell.usecases.runs import runs, skipping
from everbell.usecases.work.backfill import BackfillRequest
from support.callers.backfills import backfill
from support.findings import check_at
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import BASE_US, DONE, FAILED, on_small_cluster

DAILY = "2 0 8 * * *"
"""The first slot is at second 2."""
ONCE_OVERDUE_S = 700
"""After this time, work that is due now is overdue."""


def started_jobs(small):
    return [name for name, kind, _ in small.calls if kind == "work"]


async def problems(small, after_s=0):
    """Return the codes of the problems that a health check would find `after_s` from now."""
    examiner = Examiner(small.store, small.clock.now_us() + after_s * US)
    return [problem.code for problem in (await examiner.search(None)).values()]


async def delete_history(small):
    await small.store.purge(small.clock.now_us(), limit=1000)


# --- moved runs: `job run-instead` skips a slot, and does its work at another time ----------------


async def move(small, job, to_s):
    """Move the job's next slot to a second, and return the moved run."""
    request = skipping.SkipRequest(instead=True, at_us=BASE_US + to_s * US)
    return (await skipping.skip(small.services, LOCAL, job, request)).run


async def pipeline(small):
    """Create `load`, `report` and `send`. Each waits up to 20 seconds for the one before."""
    load = await small.job("load", schedule=DAILY)
    report = await small.job("report", schedule=DAILY, needs=Needs(jobs=("load",), wait_s=20))
    await small.job("send", schedule=DAILY, needs=Needs(jobs=("report",), wait_s=20))
    return load, report


@pytest.mark.parametrize(
    ("to_s", "start_s"),
    [
        pytest.param(1, 10, id="moved to before load starts"),
        pytest.param(5, 10, id="moved to while load runs"),
        pytest.param(15, 15, id="moved to after load ends"),
    ],
)
@on_small_cluster()
async def test_a_moved_run_waits_for_its_time_and_for_the_needs_of_its_slot(small, to_s, start_s):
    small.script["load", "work"] = [(8, DONE)]  # from second 2 to 10
    _, report = await pipeline(small)
    await move(small, report, to_s)

    await passes(start_s - 1)
    assert started_jobs(small) == ["load"]

    await passes(4)
    assert started_jobs(small) == ["load", "report", "send"]


async def moved_report_gives_up(small):
    """Let `load` fail once, so the moved run of `report` waits in vain. Return both runs."""
    small.script["load", "work"] = [(0, FAILED), (1, DONE)]
    load, report = await pipeline(small)
    moved = await move(small, report, to_s=5)
    await passes(30)
    [failed_load] = await small.rows(load)
    return failed_load, moved


@on_small_cluster()
async def test_a_moved_run_that_gave_up_continues_after_a_repair(small):
    failed_load, _ = await moved_report_gives_up(small)
    assert started_jobs(small) == ["load"]

    await runs.retry_downstream(small.services, LOCAL, failed_load.id)
    await passes(8)

    assert started_jobs(small) == ["load", "load", "report", "send"]


@on_small_cluster()
async def test_the_retry_of_a_moved_run_that_gave_up_waits_for_a_repair(small):
    failed_load, moved = await moved_report_gives_up(small)

    await runs.retry(small.services, LOCAL, moved.id)
    await passes(3)
    assert started_jobs(small) == ["load"]

    await runs.retry_downstream(small.services, LOCAL, failed_load.id)
    await passes(8)
    assert started_jobs(small) == ["load", "load", "report", "send"]


@on_small_cluster()
async def test_a_moved_run_waits_while_its_job_is_disabled(small):
    job = await small.job("a", schedule=DAILY)
    await move(small, job, to_s=5)

    await jobs.set_enabled(small.services, LOCAL, job.id, enabled=False)
    await passes(10)
    assert started_jobs(small) == []
    assert await problems(small, after_s=ONCE_OVERDUE_S) == []

    await jobs.set_enabled(small.services, LOCAL, job.id, enabled=True)
    await passes(5)
    assert started_jobs(small) == ["a"]


# --- slots that meet other runs -------------------------------------------------------------------


@on_small_cluster()
async def test_a_slot_behind_a_run_with_input_runs_after_it(small):
    small.script["bill", "work"] = [(5, DONE), (0, DONE)]  # active at the slot of second 2
    job = await small.job("bill", schedule=DAILY)

    await runs.trigger(small.services, job, given=RunInput(data="customer"))
    await passes(10)

    manual, slot = await small.rows(job)
    assert slot.trigger == "schedule"
    assert slot.state == "succeeded"
    assert slot.started_us >= manual.finished_us
    assert await problems(small, after_s=ONCE_OVERDUE_S) == []


@on_small_cluster()
async def test_a_manual_run_without_input_does_the_work_of_the_slot_behind_it(small):
    small.script["bill", "work"] = [(5, DONE)]  # so the slot of second 2 is skipped

    await small.start(await small.job("bill", schedule=DAILY))
    await passes(10)

    assert await problems(small, after_s=ONCE_OVERDUE_S) == []


@on_small_cluster()
async def test_the_wait_of_held_slots_counts_from_their_release(small):
    small.script["a", "work"] = [(3000, DONE)]  # the first slot keeps all others waiting
    job = await small.job("a", schedule="@every 60s")
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(800)  # the first slots are more than 600 seconds old

    await holds.release(small.services, LOCAL, hold.id, "each")

    assert await problems(small) == []
    await passes(70)
    assert await problems(small) == []
    await passes(600)
    assert await problems(small) == ["hanging"]


@pytest.mark.parametrize(
    ("options", "first_run_s"),
    [
        pytest.param({"limits": ("db",)}, 0, id="the slots need a shared limit"),
        pytest.param({"overlap": "replace"}, 5, id="the second slot replaces the first"),
    ],
)
@on_small_cluster()
async def test_a_delayed_follower_costs_no_slot_and_is_not_replaced(small, options, first_run_s):
    small.script["b", "work"] = [(first_run_s, DONE), (0, DONE)]
    follower = await small.job("b", schedule="@every 4s", **options)
    leader = await small.job("a", then=(Then(job="b", delay_s=18),))

    # While the follower's run waits out its delay, four slots of the same job are due.
    await small.start(leader)
    await passes(22)

    rows = await small.rows(follower)
    [delayed_run] = [row for row in rows if row.parent]
    assert delayed_run.state == "succeeded"
    states = {row.state for row in rows}
    assert "skipped" not in states


@on_small_cluster()
async def test_replace_cancels_only_the_oldest_of_several_allowed_runs(small):
    small.script["a", "work"] = [(100, DONE)]
    job = await small.job("a", schedule="@every 10s", overlap="replace", max_running=3)

    await passes(45)  # four slots

    states = [row.state for row in await small.rows(job)]
    assert states == ["cancelled", "running", "running", "running"]


# --- warnings, backfills and deleted history ------------------------------------------------------


@on_small_cluster()
async def test_a_link_to_a_job_on_each_machine_is_reported_for_both_jobs(small):
    warning = "`reload` doesn't run after `renew`"

    reload = await small.job("reload", run_on="each")
    renew = await small.job("renew", then=(Then(job="reload"),))

    for saved in ([reload], [renew], [reload, renew]):
        warnings_on_saving = await job_warnings.of_jobs(small.services, LOCAL, saved)
        assert str(warnings_on_saving).count(warning) == 1
    for job in (reload, renew):
        explanation = await why(small.services, job, None)
        assert warning in str(explanation.facts)
    doctors_findings = await check_at(small.store, small.clock.now_us(), definitions.links)
    assert warning in str(doctors_findings)


@on_small_cluster()
async def test_backfill_does_not_repeat_a_run_that_had_nothing_to_do(small):
    small.script["a", "work"] = [(0, Outcome(state="skipped", reason="nothing_to_do"))]
    job = await small.job("a", schedule=DAILY)
    await passes(5)

    request = BackfillRequest(from_us=BASE_US, to_us=small.clock.now_us())
    filled = await backfill(small.services, LOCAL, job, request)

    assert filled.slots == ()


@on_small_cluster()
async def test_backfill_of_a_job_on_each_machine_points_to_its_copies(small):
    job = await small.job("a", schedule=DAILY, run_on="each")
    request = BackfillRequest(from_us=BASE_US, to_us=BASE_US)

    with pytest.raises(ConflictError, match="runs on each machine"):
        await backfill(small.services, LOCAL, job, request)


async def job_after_forty_days(small):
    """Return a daily job whose slots are decided, and whose runs older than 30 days are deleted."""
    job = await small.job("a", schedule=DAILY)
    await passes(5)
    small.cluster.crash(small.cluster.lives[0], "by the test")
    await passes(40 * DAY_US / US)
    small.boot()
    await passes(30)
    clock = SimpleNamespace(certain_us=small.clock.now_us)
    await Retention(clock, small.store, history_days=30, audit_days=30).step()
    return await small.store.get_job(job.id)


@on_small_cluster()
async def test_deleted_history_stays_unknown_after_the_setting_is_raised(small):
    job = await job_after_forty_days(small)
    settings = small.services.settings
    settings = replace(settings, engine=replace(settings.engine, history_days=90))
    services = dataclasses.replace(small.services, settings=settings)
    first_day = BackfillRequest(from_us=BASE_US, to_us=BASE_US + DAY_US)

    # `verify` doesn't take the deleted days for a gap, and `backfill` refuses to repeat them.
    verified = await verify(services, LOCAL, VerifyRequest())
    assert verified.findings == ()
    with pytest.raises(ValidationError, match="deleted"):
        await backfill(services, LOCAL, job, first_day)

    # A new job has lost no history, so it can be backfilled for the same day.
    newer = await small.job("newer", schedule=DAILY)
    filled = await backfill(services, LOCAL, newer, first_day)
    assert len(filled.slots) == 1


@on_small_cluster()
async def test_verify_reports_an_empty_ledger_as_one_unexplained_gap(small):
    await job_after_forty_days(small)
    await delete_history(small)  # including the last 30 days, which should have been kept

    verified = await verify(small.services, LOCAL, VerifyRequest())

    assert verified.unexplained == 1
