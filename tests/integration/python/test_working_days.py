"""Moved slots in virtual time: outages, changed calendars, `verify` and `needs`.

The job `pay` is due on the 25th of each month at 09:00 UTC. With `PAYDAY`, a slot (planned time) on
a weekend or an excluded day moves to the previous working day. "--12-25" is 25 December of every
year. In 2026 that is a Friday, so the slot moves to Thursday the 24th.
"""

import dataclasses
import re
from datetime import datetime

import pytest
from msgspec.structs import replace

from everbell import Everbell
from everbell.domain.errors import ConflictError
from everbell.domain.schedule.base import to_us
from everbell.shapes.job_draft import Draft
from everbell.testing.kit import freeze
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import job_warnings, jobs
from everbell.usecases.ledger import explain_run, verify
from everbell.usecases.runs import skipping
from everbell.usecases.schedule import preview
from everbell.usecases.work import backfill, backfill_pipeline

PAYDAY = {"exclude": ["--12-25"], "on_day_off": "previous"}


def us(text):
    return to_us(datetime.fromisoformat(text))


def days_run(time, name="pay"):
    """Return the month and day of each slot that has run, such as "12-24"."""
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
        services = dataclasses.replace(time.services, warn=lambda text: warnings.append(str(text)))
        await jobs.change(services, LOCAL, old.id, lambda _: draft)
        return warnings

    # A removed exclusion and the job's program are always named, but these tests are about slots.
    notes = time.perform(change())
    others = ("these exclusions", "overwrites this change")
    return [text for text in notes if not any(other in text for other in others)]


def stored_pay(time, app):
    return time.perform(app.jobs["pay"].stored())


def why(time, job, at):
    return time.perform(explain_run.why(time.services, job, us(at)))


def backfill_since(time, job, start):
    request = backfill.BackfillRequest(from_us=us(start), to_us=to_us(time.now))
    [filled] = time.perform(backfill_pipeline.run(time.services, LOCAL, job, request))
    return filled


def assert_verified(time):
    """Check that `verify` can account for every slot so far."""
    found = time.perform(verify.verify(time.services, LOCAL, verify.VerifyRequest()))
    assert found.slots
    assert not found.unexplained, found.findings


@pytest.mark.deep
@pytest.mark.system
def test_a_year_with_an_outage_and_a_new_calendar_has_twelve_runs():
    app = program(**PAYDAY, misfire={"policy": "latest", "window": "7d"})
    with freeze(app, "2027-01-01T00:00:00Z") as time:
        # An outage covers April's moved slot.
        time.advance_to("2027-04-22T00:00:00Z")
        time.outage(days=4)
        assert_verified(time)

        # In June, the calendar gets more holidays, of which one has already passed.
        time.advance_to("2027-06-01T00:00:00Z")
        warnings = edit(time, app, exclude=("--12-24..--12-26", "2027-05-25", "2027-06-25"))
        assert warnings == []
        assert_verified(time)

        time.advance_to("2028-01-01T00:00:00Z")
        assert_verified(time)
        assert days_run(time) == [
            "01-25",
            "02-25",
            "03-25",
            "04-23",  # the 25th is a Sunday; caught up after the outage
            "05-25",  # excluded only after it had run
            "06-24",  # the 25th is excluded
            "07-23",  # the 25th is a Sunday
            "08-25",
            "09-24",  # the 25th is a Saturday
            "10-25",
            "11-25",
            "12-23",  # the 24th to the 26th are excluded
        ]


def program_with_a_report_that_needs_pay():
    app = program(**PAYDAY, misfire="skip")
    app.add(lambda: None, "0 9 25 * *", name="report", needs="pay", **PAYDAY)
    return app


@pytest.mark.system
def test_a_job_that_needs_a_moved_slot_runs_on_the_same_day():
    with freeze(program_with_a_report_that_needs_pay(), "2026-12-20T00:00:00Z") as time:
        time.advance_to("2026-12-26T00:00:00Z")

        assert days_run(time, "pay") == ["12-24"]
        assert days_run(time, "report") == ["12-24"]


@pytest.mark.system
def test_why_explains_a_move_on_both_of_its_days():
    app = program_with_a_report_that_needs_pay()
    with freeze(app, "2026-12-20T00:00:00Z") as time:
        job = stored_pay(time, app)
        time.advance_to("2026-12-26T00:00:00Z")

        on_thursday = why(time, job, "2026-12-24T09:00Z")
        on_friday = why(time, job, "2026-12-25T09:00Z")

    assert "this slot moved from Fri 25 Dec, which is excluded" in on_thursday.facts
    assert on_friday.verdict.text.endswith("is excluded, so its run moves to Thu 24 Dec")


@pytest.mark.deep
@pytest.mark.system
def test_a_backfill_runs_a_missed_slot_on_the_day_to_which_it_moved():
    app = program_with_a_report_that_needs_pay()
    with freeze(app, "2026-12-20T00:00:00Z") as time:
        # 25 April 2027 is a Sunday. An outage covers Friday the 23rd, and the slot is missed.
        job = stored_pay(time, app)
        time.advance_to("2027-04-22T00:00:00Z")
        time.outage(days=4)
        assert "04-23" not in days_run(time)

        backfill_since(time, job, "2027-04-01T00:00Z")
        time.advance(minutes=1)

        assert days_run(time)[-1] == "04-23"


@pytest.mark.parametrize(
    ("schedule", "options", "change"),
    [
        ("0 9 25 * *", PAYDAY, {"exclude": ("--12-24..--12-25",), "on_day_off": "next"}),
        ("the 18th working day of the month at 09:00", {}, {"exclude": ("--12-08", "--12-25")}),
    ],
    ids=["moved slot", "counted working day"],
)
def test_a_slot_that_has_run_stays_where_it_ran(schedule, options, change):
    app = program(schedule, **options)
    with freeze(app, "2026-12-20T00:00:00Z") as time:
        # The slot runs on the 24th. Then a change would move it to Monday the 28th.
        time.advance_to("2026-12-24T12:00:00Z")
        [warning] = edit(time, app, **change)
        assert "that run was already decided on 2026-12-24 09:00:00 UTC" in warning

        # A second change would move it to the 29th.
        [warning] = edit(time, app, exclude=(*change["exclude"], "--12-28"))
        assert "doesn't run on 2026-12-29" in warning

        # It runs on neither day, and `why` gives the reason.
        time.advance_to("2027-01-10T00:00:00Z")
        assert days_run(time) == ["12-24"]
        assert_verified(time)
        answer = why(time, stored_pay(time, app), "2026-12-29T09:00Z")
        assert "stayed on 2026-12-24 09:00:00 UTC when the job was changed" in answer.verdict.text


@pytest.mark.system
def test_a_slot_does_not_move_into_the_past_and_run_instead_runs_it_once():
    app = program(**PAYDAY)
    with freeze(app, "2026-11-20T00:00:00Z") as time:
        # At noon on the 23rd, a change would move the slot of the 24th to 09:00 that same morning.
        time.advance_to("2026-12-23T12:00:00Z")
        [warning] = edit(time, app, exclude=("--12-24..--12-25",))

        # The warning offers a command to run the slot now.
        [offered_slot] = re.findall(r"`everbell job run-instead pay --slot (\S+)`", warning)
        assert us(offered_slot) == us("2026-12-24T09:00Z")

        # The preview and `why` show that the slot stays on the 24th.
        job = stored_pay(time, app)
        _, [next_slot] = time.perform(preview.job_slots(time.services, job, 1))
        assert next_slot.at_us == us("2026-12-24T09:00Z")
        assert "kept this time when the job was changed" in next_slot.note
        answer = why(time, job, "2026-12-24T12:00Z")
        assert "stayed on 2026-12-24 09:00:00 UTC" in answer.verdict.text

        # So a backfill finds no missed slot on the 23rd.
        with pytest.raises(ConflictError, match="has no slot"):
            backfill_since(time, job, "2026-12-01T00:00Z")

        # The offered command runs the slot now. Another change then only gets a warning.
        run_instead = skipping.SkipRequest(us(offered_slot), instead=True)
        time.perform(skipping.skip(time.services, LOCAL, job, run_instead))
        warnings = edit(time, app, on_day_off="next")
        assert len(warnings) == 1

        # December has had exactly one run.
        time.advance_to("2027-01-10T00:00:00Z")
        assert days_run(time) == ["11-25", "12-23"]
        assert_verified(time)


def test_why_does_not_advise_to_run_a_due_slot_that_has_moved():
    app = program("0 9 24 * *", on_day_off="next")
    with freeze(app, "2027-03-20T00:00:00Z") as time:
        # A hold keeps the slot of the 24th from running. Then that day is excluded.
        job = stored_pay(time, app)
        time.perform(holds.add(time.services, LOCAL, "job", job.id))
        time.advance_to("2027-03-24T12:00:00Z")
        first_warning, *_ = edit(time, app, exclude=("2027-03-24",))
        assert "moves to 2027-03-25" in first_warning

        answer = time.perform(explain_run.why(time.services, stored_pay(time, app)))

    assert answer.slot.run.reason == "rescheduled"
    assert answer.hint == "see what is planned: everbell job next pay"


@pytest.mark.parametrize(
    ("options", "day"),
    [
        ({"on_day_off": "previous", "start_us": us("2026-12-25T00:00Z")}, "Thu 24 Dec"),
        ({"on_day_off": "next", "end_us": us("2026-12-26T00:00Z")}, "Mon 28 Dec"),
    ],
)
def test_a_slot_can_move_out_of_the_jobs_period(options, day):
    app = program("0 9 21,25 * *", **PAYDAY)
    with freeze(app, "2026-12-20T00:00:00Z") as time:
        edit(time, app, **options)
        job = stored_pay(time, app)

        warnings = time.perform(job_warnings.of_jobs(time.services, LOCAL, [job]))
        answer = why(time, job, "2026-12-25T09:00Z")

    assert warnings == []
    assert answer.verdict.text.endswith(f"its run moves to {day}")


def test_a_change_that_is_undone_does_not_ask_for_another_run():
    app = program(**PAYDAY)
    with freeze(app, "2026-12-20T00:00:00Z") as time:
        time.advance_to("2026-12-24T12:00:00Z")

        warnings_of_change = edit(time, app, on_day_off="next")
        warnings_of_undo = edit(time, app, on_day_off="previous")

    assert warnings_of_change
    assert warnings_of_undo == []


def test_holidays_of_a_daily_job_are_not_taken_for_a_move():
    app = program("every working day at 09:00", exclude=["2026-12-21"])
    with freeze(app, "2026-12-20T00:00:00Z") as time:
        time.advance_to("2026-12-22T12:00:00Z")

        warnings = edit(time, app, exclude=("2026-12-23",))

    assert warnings == []
