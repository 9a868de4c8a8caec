"""What a success means for the jobs that follow or need it. Whole nodes run in virtual time.

`load` runs each day at 08:00:02, which is two seconds after the start.
"""

import pytest

from everbell.domain.jobs.policies import Misfire, Needs, Then
from everbell.usecases.alerts.health_alerts import report_health
from everbell.usecases.context import LOCAL
from everbell.usecases.runs import runs
from everbell.usecases.work import undone_work
from everbell.usecases.work.backfill import BackfillRequest
from everbell.usecases.work.selection import Cursor, WorkSelection
from support.callers.backfills import backfill
from support.virtual.alert_receivers import A, Receivers
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

DAILY = "2 0 8 * * *"
SLOT_US = BASE_US + 2_000_000
DAY_US = 86_400_000_000


async def add_step(small, name, needed, wait_s=5, **fields):
    needs = Needs(jobs=(needed,), wait_s=wait_s)
    return await small.job(name, **({"schedule": DAILY, "needs": needs} | fields))


async def failing_load(small, **fields):
    """Return `load`, whose first run fails."""
    small.script["load", "work"] = [(0, FAILED), (0, DONE)]
    return await small.job("load", schedule=DAILY, **fields)


def ran(small):
    return [name for name, _, _ in small.calls]


async def by_run_retry(small, job):
    await runs.retry(small.services, LOCAL, f"{job.id}-{SLOT_US}", repeat=True)
    await passes(8)


async def by_backfill(small, job):
    request = BackfillRequest(SLOT_US, SLOT_US, include=("succeeded",))
    await backfill(small.services, LOCAL, job, request)
    await passes(8)


# --- steps that gave up ---------------------------------------------------------------------------


@pytest.mark.parametrize("retry", [by_run_retry, by_backfill])
@on_small_cluster(nodes=2)
async def test_steps_that_gave_up_resume_once(small, retry):
    load = await failing_load(small)
    await add_step(small, "report", "load")
    await add_step(small, "mail", "report")
    await passes(15)

    await retry(small, load)

    assert ran(small) == ["load", "load", "report", "mail"]


@on_small_cluster()
async def test_a_step_resumes_after_a_need_that_was_only_slow(small):
    small.script["load", "work"] = [(20, DONE)]
    await small.job("load", schedule=DAILY)
    await add_step(small, "report", "load")

    await passes(30)

    assert ran(small) == ["load", "report"]


@pytest.mark.parametrize("misfire", [Misfire(policy="skip"), Misfire(window_s=600)])
@on_small_cluster()
async def test_a_step_that_must_not_run_late_does_not_resume(small, misfire):
    load = await failing_load(small)
    await add_step(small, "restart", "load", misfire=misfire)
    await passes(15)

    await by_run_retry(small, load)

    assert ran(small) == ["load", "load"]


@on_small_cluster()
async def test_a_dismissed_step_does_not_resume(small):
    load = await failing_load(small)
    await add_step(small, "report", "load")
    await passes(15)
    cursor = Cursor(small.clock.now_us())
    selection = WorkSelection(job="report")
    await undone_work.dismiss(small.services, LOCAL, selection, cursor, include=["scheduled"])

    await by_run_retry(small, load)

    assert ran(small) == ["load", "load"]


@on_small_cluster()
async def test_a_step_that_a_person_has_started_does_not_resume(small):
    load = await failing_load(small)
    charge = await add_step(small, "charge", "load", misfire=Misfire(policy="all"))
    await passes(15)
    await small.start(charge)
    await passes(2)

    await by_run_retry(small, load)

    assert ran(small) == ["load", "charge", "load"]


@on_small_cluster()
async def test_a_plain_step_resumes_only_its_latest_slot(small):
    load = await failing_load(small)
    await add_step(small, "report", "load", wait_s=1, schedule="5,10,15 0 8 * * *")
    await passes(20)

    await by_run_retry(small, load)

    assert ran(small) == ["load", "load", "report"]


@on_small_cluster()
async def test_a_manual_run_does_not_work_again_while_a_step_waits(small):
    receivers = Receivers(small)
    await receivers.alert(A, on=("failure", "recovered"))
    load = await failing_load(small)
    await add_step(small, "report", "load", wait_s=3600)
    await passes(8)

    async def recoveries():
        await passes(70)
        await report_health(small.services)
        await passes(310)  # until the alert's next summary
        return sum("works again" in text for text in receivers.texts(A))

    await small.start(load)
    await passes(8)
    assert await recoveries() == 0

    await by_run_retry(small, load)
    assert await recoveries() == 1


# --- followers ------------------------------------------------------------------------------------


@pytest.mark.parametrize("schedule", [DAILY, "6 0 8 * * *"], ids=["waiting", "still ahead"])
@on_small_cluster()
async def test_a_step_with_then_and_needs_runs_once(small, schedule):
    small.script["load", "work"] = [(1, DONE)]
    await add_step(small, "report", "load", schedule=schedule)
    await small.job("load", schedule=DAILY, then=(Then(job="report"),))

    await passes(10)

    assert ran(small) == ["load", "report"]


@pytest.mark.parametrize("misfire", [Misfire(), Misfire(policy="skip")], ids=["resumes", "follows"])
@on_small_cluster()
async def test_a_step_with_then_and_needs_that_gave_up_runs_once(small, misfire):
    await add_step(small, "report", "load", misfire=misfire)
    load = await failing_load(small, then=(Then(job="report"),))
    await passes(15)

    await by_run_retry(small, load)

    assert ran(small) == ["load", "load", "report"]


@on_small_cluster()
async def test_a_backfill_starts_a_follower_whose_own_slot_has_passed(small):
    await add_step(small, "report", "load", schedule="0 0 7 * * *")
    load = await small.job("load", schedule="0 0 7 * * *", then=(Then(job="report"),))

    now_us = small.clock.now_us()
    await backfill(small.services, LOCAL, load, BackfillRequest(now_us - 2 * DAY_US, now_us))
    await passes(8)

    assert sorted(ran(small)) == ["load", "load", "report", "report"]


@pytest.mark.parametrize("repeat", [by_run_retry, by_backfill])
@on_small_cluster()
async def test_a_repeat_starts_its_followers_except_one_that_runs_at_most_once(small, repeat):
    await small.job("charge", delivery="at_most_once")
    await small.job("unlock", then=(Then(job="charge"),))
    load = await small.job("load", schedule=DAILY, then=(Then(job="unlock"),))
    await passes(8)

    await repeat(small, load)

    assert ran(small) == ["load", "unlock", "charge", "load", "unlock"]


@on_small_cluster()
async def test_a_retry_starts_the_follower_that_has_only_followed_a_failure(small):
    await small.job("unlock", delivery="at_most_once")
    load = await failing_load(small, then=(Then(job="unlock", on="always"),))
    await passes(8)

    await by_run_retry(small, load)

    assert ran(small) == ["load", "unlock", "load", "unlock"]
