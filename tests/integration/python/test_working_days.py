"""Moved slots in virtual time: outages, changed calendars, `verify` and `needs`."""

import dataclasses
import re
from datetime import datetime

import pytest
from msgspec.structs import replace

from everbell import Everbell
from everbell.domain.schedule.base import to_us
from everbell.shapes.job import Draft
from everbell.testing.kit import freeze
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import job_warnings, jobs
from everbell.usecases.ledger import backfill, explain_run, verify
from everbell.usecases.runs import skipping
from everbell.usecases.schedule import preview

PAYDAY = {"exclude": ["--12-25"], "on_day_off": "previous"}


def us(text):
    return to_us(datetime.fromisoformat(text))


def days(time, name="pay"):
    return [slot[5:10] for slot in time.ran(name)]


def program(schedule="0 9 25 * *", **options):
    app = Everbell("shop", timezone="UTC")
    app.add(lambda: None, schedule, name="pay", **options)
    return app


def edit(time, app, **fields):
    """Change the job, and return the warnings about that."""

    async def change():
        old = await app.jobs["pay"].stored()
        draft = Draft(definition=replace(old.definition, **fields))
        warnings = []
        services = dataclasses.replace(time.services, warn=warnings.append)
        await jobs.change(services, LOCAL, old.id, lambda _: draft)
        return warnings

    # A removed exclusion and the job's program are always named, but these tests are about slots.
    notes = time.perform(change())
    others = ("these exclusions", "overwrites this change")
    return [text for text in notes if not any(other in text for other in others)]


def assert_verified(time):
    found = time.perform(verify.verify(time.services, LOCAL, verify.VerifyRequest()))
    assert found.slots
    assert not found.unexplained, found.findings


@pytest.mark.system
def test_a_year_with_an_outage_and_a_new_calendar_has_twelve_runs():
    app = program(**PAYDAY, misfire={"policy": "latest", "window": "7d"})
    with freeze(app, "2027-01-01T00:00:00Z") as time:
        time.advance_to("2027-04-22T00:00:00Z")
        time.outage(days=4)
        assert_verified(time)
        time.advance_to("2027-06-01T00:00:00Z")
        assert edit(time, app, exclude=("--12-24..--12-26", "2027-05-25", "2027-06-25")) == []
        assert_verified(time)
        time.advance_to("2028-01-01T00:00:00Z")
        assert_verified(time)
        assert [day[3:] for day in days(time)] == "25 25 25 23 25 24 23 25 24 25 25 23".split()


@pytest.mark.system
def test_backfill_needs_and_why_use_the_moved_slot():
    app = program(**PAYDAY, misfire="skip")
    app.add(lambda: None, "0 9 25 * *", name="report", needs="pay", **PAYDAY)
    with freeze(app, "2026-12-20T00:00:00Z") as time:
        job = time.perform(app.jobs["pay"].stored())
        time.advance_to("2026-12-26T00:00:00Z")
        assert days(time) == ["12-24"]
        assert days(time, "report") == ["12-24"]
        moved, planned = (
            time.perform(explain_run.why(time.services, job, us(f"2026-12-{day}T09:00Z")))
            for day in (24, 25)
        )
        assert "this slot moved from Fri 25 Dec, which is excluded" in moved.facts
        assert planned.verdict.text.endswith("is excluded, so its run moves to Thu 24 Dec")
        time.advance_to("2027-04-22T00:00:00Z")
        time.outage(days=4)
        assert "04-23" not in days(time)
        wanted = backfill.BackfillRequest(from_us=us("2027-04-01T00:00Z"), to_us=to_us(time.now))
        time.perform(backfill.backfill(time.services, LOCAL, job, wanted))
        time.advance(minutes=1)
        assert days(time)[-1] == "04-23"


@pytest.mark.parametrize(
    ("schedule", "options", "change"),
    [
        ("0 9 25 * *", PAYDAY, {"exclude": ("--12-24..--12-25",), "on_day_off": "next"}),
        ("the 18th working day of the month at 09:00", {}, {"exclude": ("--12-08", "--12-25")}),
    ],
)
def test_a_slot_that_has_run_stays_where_it_ran(schedule, options, change):
    app = program(schedule, **options)
    with freeze(app, "2026-12-20T00:00:00Z") as time:
        time.advance_to("2026-12-24T12:00:00Z")
        [warning] = edit(time, app, **change)
        assert "that run was already decided on 2026-12-24 09:00:00 UTC" in warning
        [again] = edit(time, app, exclude=(*change["exclude"], "--12-28"))
        assert "doesn't run on 2026-12-29" in again
        time.advance_to("2027-01-10T00:00:00Z")
        assert days(time) == ["12-24"]
        assert_verified(time)
        job = time.perform(app.jobs["pay"].stored())
        why = time.perform(explain_run.why(time.services, job, us("2026-12-29T09:00Z")))
        assert "stayed on 2026-12-24 09:00:00 UTC when the job was changed" in why.verdict.text


@pytest.mark.system
def test_a_slot_does_not_move_into_the_past_and_the_command_runs_it_once():
    app = program(**PAYDAY)
    with freeze(app, "2026-11-20T00:00:00Z") as time:
        time.advance_to("2026-12-23T12:00:00Z")
        [warning] = edit(time, app, exclude=("--12-24..--12-25",))
        [slot] = re.findall(r"`everbell job run-instead pay --slot (\S+)`", warning)
        job = time.perform(app.jobs["pay"].stored())
        _, [coming] = time.perform(preview.job_slots(time.services, job, 1))
        assert us(slot) == us("2026-12-24T09:00Z")
        assert coming.at_us == us("2026-12-24T09:00Z")
        assert "kept this time when the job was changed" in coming.note
        why = time.perform(explain_run.why(time.services, job, us("2026-12-24T12:00Z")))
        assert "stayed on 2026-12-24 09:00:00 UTC" in why.verdict.text
        wanted = backfill.BackfillRequest(us("2026-12-01T00:00Z"), to_us(time.now))
        assert not time.perform(backfill.backfill(time.services, LOCAL, job, wanted)).slots
        instead = skipping.SkipRequest(us(slot), instead=True)
        time.perform(skipping.skip(time.services, LOCAL, job, instead))
        [warning] = edit(time, app, on_day_off="next")
        time.advance_to("2027-01-10T00:00:00Z")
        assert days(time) == ["11-25", "12-23"]
        assert_verified(time)


def test_why_does_not_advise_to_run_a_due_slot_that_has_moved():
    app = program("0 9 24 * *", on_day_off="next")
    with freeze(app, "2027-03-20T00:00:00Z") as time:
        job = time.perform(app.jobs["pay"].stored())
        time.perform(holds.add(time.services, LOCAL, "job", job.id))
        time.advance_to("2027-03-24T12:00:00Z")
        assert "moves to 2027-03-25" in edit(time, app, exclude=("2027-03-24",))[0]
        job = time.perform(app.jobs["pay"].stored())
        why = time.perform(explain_run.why(time.services, job))
        assert why.slot.run.reason == "rescheduled"
        assert why.hint == "see what is planned: everbell job next pay"


@pytest.mark.parametrize(
    ("options", "bound"),
    [
        ({"on_day_off": "previous", "start_us": us("2026-12-25T00:00Z")}, "before the job's start"),
        ({"on_day_off": "next", "end_us": us("2026-12-26T00:00Z")}, "after the job's end"),
    ],
)
def test_a_slot_that_moves_out_of_the_jobs_period_warns(options, bound):
    app = program("0 9 21,25 * *", **PAYDAY)
    with freeze(app, "2026-12-20T00:00:00Z") as time:
        edit(time, app, **options)
        job = time.perform(app.jobs["pay"].stored())
        [warning] = time.perform(job_warnings.of_jobs(time.services, LOCAL, [job]))
        assert "the run of Fri 25 Dec 2026 is dropped" in warning
        assert bound in warning
        why = time.perform(explain_run.why(time.services, job, us("2026-12-25T09:00Z")))
        assert "outside the job's start and end" in why.verdict.detail


def test_a_change_that_is_undone_does_not_ask_for_another_run():
    app = program(**PAYDAY)
    with freeze(app, "2026-12-20T00:00:00Z") as time:
        time.advance_to("2026-12-24T12:00:00Z")
        assert edit(time, app, on_day_off="next")
        assert edit(time, app, on_day_off="previous") == []


def test_holidays_of_a_daily_job_are_not_taken_for_a_move():
    app = program("every working day at 09:00", exclude=["2026-12-21"])
    with freeze(app, "2026-12-20T00:00:00Z") as time:
        time.advance_to("2026-12-22T12:00:00Z")
        assert edit(time, app, exclude=("2026-12-23",)) == []
