"""A job whose slots each count does each date once, however it is moved.

A whole node runs in virtual time, from Monday, 1 March 2027 at 00:00 UTC.
"""

import random
from datetime import date, timedelta

import pytest

from everbell.domain.jobs.actions import CommandAction, HttpAction
from everbell.domain.jobs.policies import Misfire, Needs, Then
from everbell.domain.times import US
from everbell.ports.store import RunFilter
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger import verify
from everbell.usecases.runs import runs
from everbell.usecases.work.backfill import BackfillRequest
from support.callers.backfills import backfill
from support.effort import EFFORT
from support.virtual.calendar_life import WITH_DATE, in_calendar_life
from support.virtual.engine_bench import passes

WITH_DAY_BEFORE = HttpAction(url="http://app.test/export?day=${run.slot:day_before}", template=True)
READS_UNSEEN = CommandAction(argv=("/srv/export",))
ALL = Misfire(policy="all")
LOS_ANGELES = "America/Los_Angeles"
ZONES = ("UTC", "Europe/Berlin", LOS_ANGELES, "Pacific/Kiritimati", "Pacific/Pago_Pago")
TIMES = ("5 0", "55 23", "0 0", "0 23", "0 4", "0 20", "0 12")
"""Minute and hour. Some of them are the same instant in two of the zones."""


def day_of(call):
    return call.query.get("day") or call.query["EVERBELL_DATE"]


def days(life, name="job"):
    return [day_of(call) for call in life.receiver.calls if call.job == name]


def assert_each_date_once(texts):
    done = sorted(map(date.fromisoformat, texts))
    assert done == [done[0] + timedelta(days=number) for number in range(len(done))]


async def move_at_random(life, chance, actions):
    """Create a daily job, and move it twice. The second edit may correct a typo."""
    times = chance.sample(TIMES, 3)

    def version():
        return {
            "schedule": f"{times.pop()} * * *",
            "timezone": chance.choice(ZONES),
            "action": chance.choice(actions),
        }

    await life.create(misfire=ALL, **version())
    await life.until(life.now() + timedelta(minutes=chance.randrange(24 * 60, 48 * 60), seconds=30))
    await life.edit(**version())
    await life.until(life.now() + timedelta(minutes=chance.choice([2, 300, 1500])))
    await life.edit(**version())
    await life.until(life.now() + timedelta(days=4))


def random_moves(test):
    kinds = {"named": (WITH_DATE, WITH_DAY_BEFORE), "unseen": (READS_UNSEEN,)}
    with_seeds = pytest.mark.parametrize("seed", range(5 * EFFORT))(in_calendar_life(test))
    return pytest.mark.parametrize("actions", kinds.values(), ids=kinds)(with_seeds)


@random_moves
async def test_each_date_is_done_once(life, actions, seed):
    await move_at_random(life, random.Random(seed), actions)

    verified = await verify.verify(life.services, LOCAL, verify.VerifyRequest())

    assert_each_date_once(days(life))
    assert len(days(life)) >= 2
    assert not verified.findings


@random_moves
async def test_a_backfill_does_the_dates_that_have_failed(life, actions, seed):
    life.receiver.is_failing = True
    await move_at_random(life, random.Random(seed), actions)
    failed_days = days(life)
    first_us = int(life.receiver.calls[0].slot.timestamp()) * US
    life.receiver.calls.clear()
    life.receiver.is_failing = False

    request = BackfillRequest(from_us=first_us, to_us=life.clock.now_us())
    await backfill(life.services, LOCAL, await life.job(), request)
    await passes(5)

    # In a new zone, the period can also have a slot for a date before the job's first.
    assert sorted(day for day in days(life) if day >= min(failed_days)) == sorted(failed_days)


@random_moves
async def test_a_retry_gets_the_date_of_its_run(life, actions, seed):
    life.receiver.is_failing = True
    await move_at_random(life, random.Random(seed), actions)
    first_days = {call.slot: day_of(call) for call in life.receiver.calls}
    life.receiver.calls.clear()

    job = await life.job()
    for slot in first_days:
        await runs.retry(life.services, LOCAL, f"{job.id}-{int(slot.timestamp()) * US}")
    await passes(5)

    assert {call.slot: day_of(call) for call in life.receiver.calls} == first_days


@in_calendar_life
async def test_a_move_from_the_day_before_to_the_date_loses_no_day(life):
    await life.create("5 0 * * *", action=WITH_DAY_BEFORE)
    await life.until("2027-03-02 12:00")

    await life.edit("55 23 * * *", action=WITH_DATE)
    await life.until("2027-03-04 12:00")

    assert days(life) == ["2027-02-28", "2027-03-01", "2027-03-02", "2027-03-03"]


@in_calendar_life
async def test_a_weekly_run_that_keeps_its_time_in_a_new_zone_keeps_its_date(life):
    await life.create("0 20 * * MON", action=WITH_DATE, timezone=LOS_ANGELES)
    await life.until("2027-03-01 22:00")

    await life.edit(timezone="UTC")
    await life.until("2027-03-09 12:00")

    assert days(life) == ["2027-03-01", "2027-03-08"]


@in_calendar_life
async def test_a_monthly_job_that_changes_its_day_in_the_action_runs_once_a_month(life):
    await life.create("0 2 1 * *", action=WITH_DAY_BEFORE)
    await life.until("2027-03-10 12:00")

    await life.edit("0 3 1 * *", action=WITH_DATE)
    await life.until("2027-04-02 12:00")

    assert life.calls() == ["03-01 02:00", "04-01 03:00"]


@in_calendar_life
async def test_a_follower_gets_the_date_of_its_chains_first_job(life):
    await life.create(None, "report", READS_UNSEEN)
    await life.create(None, "load", WITH_DATE, then=(Then(job="report"),))
    await life.create("30 0 * * *", "extract", timezone="Europe/Berlin", then=(Then(job="load"),))

    await life.until("2027-03-02 12:00")

    assert days(life, "load") == ["2027-03-02"]
    assert days(life, "report") == ["2027-03-02"]


@in_calendar_life
async def test_a_followers_retry_keeps_its_date_after_the_first_job_has_moved(life):
    load = await life.create(None, "load", WITH_DATE)
    await life.create("30 0 * * *", "extract", timezone="Europe/Berlin", then=(Then(job="load"),))
    await life.until("2027-03-02 12:00")
    await life.edit(name="extract", timezone=LOS_ANGELES)
    [first] = await life.store.list_runs(RunFilter(job_id=load.id), 1)

    await runs.retry(life.services, LOCAL, first.id, repeat=True)
    await passes(5)

    assert days(life, "load") == ["2027-03-02", "2027-03-02"]


async def create_pipeline(life):
    await life.create("0 2 * * *", "extract")
    await life.create("0 2 * * *", "load", needs=Needs(jobs=("extract",)))
    await life.create("0 2 * * *", "report", needs=Needs(jobs=("load",)))


@in_calendar_life
async def test_a_moved_step_that_waits_for_a_failed_job_runs_once(life):
    await create_pipeline(life)
    life.receiver.is_failing = True
    await life.until("03:00")
    life.receiver.is_failing = False

    await life.edit("0 6 * * *", "load")
    [failed] = await life.services.store.list_runs(RunFilter(states=("failed",)), 1)
    await runs.retry(life.services, LOCAL, failed.id)
    await life.until("23:00")

    assert life.calls(name="load") == ["03-01 03:00"]


@in_calendar_life
async def test_a_moved_step_that_waits_for_a_held_job_runs_once(life):
    await create_pipeline(life)
    hold = await life.hold("extract")
    await life.until("06:00")

    await life.edit("0 10 * * *", "load")
    await life.release(hold, "once")
    await life.until("23:00")

    assert life.calls(name="load") == ["03-01 06:00"]


@in_calendar_life
async def test_a_monthly_job_without_a_date_keeps_one_run_for_the_turn_of_the_month(life):
    await life.create("0 1 1 * *", misfire=ALL)
    await life.until("2027-04-10 12:00")

    await life.edit("0 23 L * *")
    await life.until("2027-05-10 12:00")

    assert [f"{call.at:%m-%d}" for call in life.receiver.calls] == ["03-01", "04-01", "04-30"]
