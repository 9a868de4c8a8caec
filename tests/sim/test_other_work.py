"""A slot is only dropped for a run that does the same work."""

import pytest

from everbell.core.health.health import Examiner
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire, Needs
from everbell.domain.ledger.why import summarize
from everbell.domain.run_input import RunInput
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import US
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.period_export import URL, period_of, pieces
from support.virtual.small_cluster import DONE, on_small_cluster

EVERY_10_S = "*/10 * * * * *"
DAY_S = 86_400


async def export_with_periods(small):
    action = HttpAction(url=URL, template=True)
    draft = Draft(definition=Definition(name="export", action=action, schedule=EVERY_10_S))
    await jobs.create(small.services, LOCAL, [draft])


async def outage(small, seconds):
    await small.cluster.stop(small.cluster.lives[0], 1)
    await passes(seconds)
    small.boot()


def slots_s(small, name):
    """Return the slots that have really run, in seconds since the start."""
    keys = [work.run.key for work in small.given if work.job_name == name]
    return [(key.slot_us - BASE_US) // US for key in keys if not key.trigger_id]


@on_small_cluster()
async def test_each_period_of_an_outage_is_requested(small):
    await export_with_periods(small)
    await passes(15)

    await outage(small, 40)
    await passes(8)

    assert list(map(period_of, small.given)) == pieces(0, 60, 10)


@on_small_cluster()
async def test_each_period_during_a_slow_run_is_requested(small):
    small.script["export", "check"] = [(25, DONE), (0, DONE)]
    await export_with_periods(small)

    await passes(45)

    assert list(map(period_of, small.given)) == pieces(0, 40, 10)


@pytest.mark.parametrize(("window_s", "expected"), [(DAY_S, [10, 20, 30, 40]), (60, [10, 40])])
@on_small_cluster()
async def test_misfire_all_queues_unless_its_window_is_short(small, window_s, expected):
    small.script["a", "work"] = [(25, DONE), (0, DONE)]
    await small.job("a", schedule=EVERY_10_S, misfire=Misfire(policy="all", window_s=window_s))

    await passes(45)

    assert slots_s(small, "a") == expected


@on_small_cluster()
async def test_one_slot_waits_for_a_run_with_its_own_input(small):
    small.script["a", "work"] = [(25, DONE), (0, DONE)]
    job = await small.job("a", schedule=EVERY_10_S)

    await runs.trigger(small.services, job, given=RunInput(data={"customer": 7}))
    await passes(35)

    assert slots_s(small, "a") == [10, 30]
    assert (await small.rows(job))[1].waited_for == Wait.OTHER_INPUT.code


async def report_behind_export(small, report_s):
    """Return a report that starts 45 seconds into its minute, and then runs for ``report_s``."""
    small.script["export", "work"] = [(45, DONE)]
    small.script["report", "work"] = [(report_s, DONE)]
    await small.job("export", schedule="* * * * *")
    return await small.job("report", schedule="* * * * *", needs=Needs(jobs=("export",)))


@on_small_cluster()
async def test_a_slot_waits_for_a_run_that_its_needs_have_delayed(small):
    report = await report_behind_export(small, report_s=25)

    await passes(295)

    assert slots_s(small, "report") == [60, 120, 180, 240]
    assert (await small.rows(report))[1].waited_for == Wait.DELAYED_RUN.code


@on_small_cluster()
async def test_a_slow_job_with_needs_piles_up_nothing(small):
    report = await report_behind_export(small, report_s=100)

    await passes(1200)

    assert len([run for run in await small.rows(report) if run.state == "queued"]) <= 1


async def monthly_job_after_outage(small, days_late, **fields):
    """The cluster starts on 15 January at 08:00, so 1 February is 16 days and 16 hours later."""
    job = await small.job("invoices", schedule="0 0 1 * *", **fields)
    await outage(small, (17 + days_late) * DAY_S)
    await passes(10)
    return job


@pytest.mark.parametrize(
    ("days_late", "misfire", "starts"),
    [(10, Misfire(), 1), (20, Misfire(), 0), (10, Misfire(window_s=2 * DAY_S), 0)],
)
@on_small_cluster()
async def test_a_monthly_run_starts_up_to_half_a_month_late(small, days_late, misfire, starts):
    await monthly_job_after_outage(small, days_late, misfire=misfire)

    assert len(small.calls) == starts


@on_small_cluster()
async def test_a_missed_monthly_run_names_its_longer_window(small):
    job = await monthly_job_after_outage(small, days_late=20)

    [missed] = await small.rows(job)

    assert "within 14d" in summarize(missed, job.definition).text


async def causes_of_stall(small, job):
    examiner = Examiner(small.store, small.clock.now_us())
    suspects, _ = await examiner.suspects(None)
    problems = await examiner.problems_of([suspect for suspect in suspects if suspect.id == job.id])
    return [problem.cause for problems_of_job in problems for problem in problems_of_job]


@on_small_cluster()
async def test_a_job_that_cannot_keep_up_is_stalled(small):
    small.script["a", "work"] = [(90, DONE)]
    job = await small.job("a", schedule="* * * * *", misfire=Misfire(policy="all"))

    await passes(2100)

    growing = "its queue is growing: a run takes 1m30s, and one comes due every 1m"
    assert await causes_of_stall(small, job) == [growing]


@pytest.mark.deep
@pytest.mark.parametrize(("hours", "stalls"), [(2, 0), (10, 1)])
@on_small_cluster()
async def test_a_chosen_queue_may_fall_behind_for_some_hours(small, hours, stalls):
    small.script["a", "work"] = [(1800, DONE)]
    job = await small.job("a", schedule="*/10 * * * *", overlap="queue")

    await passes(hours * 3600)

    assert len(await causes_of_stall(small, job)) == stalls
