"""A start and an end for each schedule from run time."""

import logging
from datetime import UTC, date, datetime

import pytest
from msgspec.structs import replace

from everbell import Everbell, EverbellError, cron, every
from everbell.core.attempts.functions import instant
from everbell.domain.job import compile_schedule
from everbell.domain.times import DAY_US
from everbell.shapes.job import Draft
from everbell.testing.kit import freeze
from everbell.usecases.jobs import jobs

NOW = "2026-03-01T00:00:00Z"
COURSE = every.day.at("08:00").starting(date(2026, 3, 3)).until(date(2026, 3, 5))


def remind(start=None, until=None, jitter=None):
    return [start, until, jitter]


def days(time, key=1):
    return [int(slot[8:10]) for slot in time.ran(f"remind:{key}")]


def course(**options):
    app = Everbell("school")
    return app, app.add(remind, **options).schedules


def test_both_dates_count_and_keywords_still_reach_the_function():
    app, schedules = course()
    with freeze(app, NOW) as time:
        schedules.set_sync(1, COURSE, start=1, until=2, jitter=3)
        time.advance(days=9)

        assert days(time) == [3, 4, 5]
        assert time.last("remind:1").result == [1, 2, 3]


@pytest.mark.parametrize("schedule", [every(3).days, every(3).days.at("08:00")])
def test_the_first_run_is_at_the_start(schedule):
    app, schedules = course(start="2026-01-05")
    with freeze(app, NOW) as time:
        schedules.set_sync(1, schedule.starting(datetime(2026, 3, 2, 8, tzinfo=UTC)).until(None))
        time.advance(days=9)

        assert days(time) == [2, 5, 8]


@pytest.mark.parametrize(("misfire", "ran"), [("all", [3, 4, 5]), ("latest", [5]), ("skip", [])])
def test_only_slots_inside_the_bounds_are_caught_up(misfire, ran):
    app, schedules = course(misfire=misfire, overlap="queue")
    with freeze(app, NOW) as time:
        schedules.set_sync(1, COURSE)
        time.outage(days=7)
        time.advance(days=2)

        assert days(time) == ran


def test_an_ended_schedule_runs_again_only_with_a_later_end():
    app, schedules = course(misfire="all")
    with freeze(app, NOW) as time:
        schedules.set_sync(1, COURSE)
        time.advance(days=3)
        schedules.pause_sync(1)
        time.advance(days=4)

        schedules.resume_sync(1)
        assert schedules.set_sync(1, COURSE.in_zone("Asia/Tokyo")).next_run is None
        assert schedules.set_sync(2, COURSE).next_run is None
        schedules.set_sync(1, cron(schedules.get_sync(1).schedule).until("2026-03-09"))
        time.advance(days=5)

        assert days(time) == [3, 8, 9]


@pytest.mark.parametrize("end", ["2026-03-03", "2026-02-01"])
def test_an_end_that_has_passed_stops_the_schedule(end):
    app, schedules = course()
    with freeze(app, NOW) as time:
        schedules.set_sync(1, COURSE)
        time.advance(days=3)

        schedules.set_sync(1, COURSE.until(end))
        time.advance(days=5)

        assert days(time) == [3]


def test_the_parents_end_also_applies():
    app, schedules = course(end="2026-03-04T12:00")
    with freeze(app, NOW) as time:
        schedules.set_sync(1, COURSE)
        schedules.set_sync(2, COURSE.until(date.max))
        time.advance(days=9)

        assert days(time, 1) == [3, 4]
        assert days(time, 2) == [3, 4]


@pytest.mark.parametrize(
    "build",
    [
        lambda: COURSE.until("2026-02-30"),
        lambda: COURSE.until("tomorrow"),
        lambda: COURSE.until(""),
        lambda: COURSE.starting(date.min),
    ],
)
def test_bad_bounds_are_refused(build):
    with pytest.raises(EverbellError):
        build()


def warnings(caplog):
    return [record.message for record in caplog.records if record.levelno >= logging.WARNING]


def stored(app):
    return app.call(jobs.find(app.services, app.actor, "remind:1"))


RHYTHMS = [
    every(7).hours,
    every.day.at("23:50"),
    every(3).days.at("08:00"),
    cron("every 2 weeks on wednesday at 09:00"),
    cron("CRON_TZ=America/Santiago 30 0,23 * * *"),
    cron("@at 2026-03-09T10:00"),
]


@pytest.mark.parametrize("options", [{}, {"jitter": "6h"}, {"repeat": False}], ids=str)
@pytest.mark.parametrize("rhythm", RHYTHMS, ids=str)
def test_changing_the_end_only_cuts_runs_and_warns_of_nothing(rhythm, options, caplog):
    app, schedules = course(**options)
    endless = rhythm.in_zone("Asia/Tokyo").starting("2026-03-04")
    with freeze(app, NOW) as time:
        schedules.set_sync(1, endless)
        job = stored(app)
        calendar = compile_schedule(job.definition, job.uuid, job.created_us)
        caplog.clear()

        expected = []
        slot_us = calendar.next_us(job.created_us)
        for step, end_day in enumerate([2, 9, 1, 9, 20, 11, 5]):
            end = datetime(2026, 3, end_day, 15, tzinfo=UTC)
            schedules.set_sync(1, endless.until(end))
            version = stored(app).version
            schedules.set_sync(1, endless.until(end))
            assert stored(app).version == version
            time.advance(days=2)
            while slot_us and slot_us <= job.created_us + (step + 1) * 2 * DAY_US:
                expected += [instant(slot_us)] if instant(slot_us) <= end else []
                slot_us = calendar.next_us(slot_us)

        assert expected
        assert [datetime.fromisoformat(slot) for slot in time.ran("remind:1")] == expected
        assert warnings(caplog) == []


def test_an_earlier_version_keeps_its_slots_although_it_has_no_action():
    app, schedules = course()
    with freeze(app, NOW):
        first_run = schedules.set_sync(1, COURSE).next_run
        schedules.set_sync(1, COURSE.until("2026-02-01"))
        job = stored(app)
        earlier = app.call(app.services.store.job_versions(job.id))[0]

    calendar = compile_schedule(earlier.definition, job.uuid, job.created_us)
    assert instant(calendar.next_us(job.created_us)) == first_run


def test_a_run_that_an_edit_keeps_at_its_old_time_is_not_after_the_end():
    app, schedules = course(schedule="0 0 1 1 *", on_day_off="next")
    with freeze(app, "2026-03-03T12:00:00Z") as time:
        schedules.set_sync(1, "0 20 3 * *")

        schedules.set_sync(1, cron("0 8 3 * *").until("2026-03-03T15:00"))
        time.advance(days=2)

        assert days(time) == []


@pytest.mark.parametrize(("override", "ran"), [("0 9 * * *", [3, 4, 5]), ("@every 48h", [3, 5])])
def test_an_override_keeps_both_bounds(override, ran):
    app, schedules = course()

    def set_override(text):
        def edit(job):
            return Draft(definition=replace(job.definition, override=text))

        app.call(jobs.change(app.services, app.actor, "remind:1", edit))

    with freeze(app, NOW) as time:
        schedules.set_sync(1, COURSE)
        set_override(override)
        time.advance(days=9)
        set_override(None)
        time.advance(days=2)

        assert days(time) == ran


def test_a_start_that_moves_the_next_run_warns(caplog):
    app, schedules = course()
    with freeze(app, NOW):
        schedules.set_sync(1, every(3).days.starting("2026-02-24"))
        same = schedules.set_sync(1, every(3).days.starting("2026-02-27"))
        assert same.next_run.day == 2
        assert warnings(caplog) == []

        moved = schedules.set_sync(1, every(3).days.starting("2026-02-28"))

        assert moved.next_run.day == 3
        assert "moves its next run" in warnings(caplog)[0]


def test_a_date_is_in_the_zone_of_the_schedule():
    app, schedules = course()
    with freeze(app, NOW) as time:
        one_day = cron("0 0,23 * * *", "Asia/Tokyo").starting("2026-03-03").until("2026-03-03")
        schedules.set_sync(1, one_day)
        time.advance(days=5)

        assert time.ran("remind:1") == ["2026-03-02T15:00:00Z", "2026-03-03T14:00:00Z"]


def test_an_invalid_bound_in_a_string_leaves_the_stored_schedule():
    app, schedules = course()
    with freeze(app, NOW):
        before = schedules.set_sync(1, COURSE)

        with pytest.raises(EverbellError, match="'2026-02-30' is not a valid start or end"):
            schedules.set_sync(1, "0 8 * * * until 2026-02-30")

        assert schedules.get_sync(1) == before


def test_a_future_end_does_not_excuse_a_single_time_that_has_passed():
    app, schedules = course()
    with freeze(app, NOW), pytest.raises(EverbellError):
        schedules.set_sync(1, cron("@at 2026-01-01T00:00").until("2027-01-01"))


def test_a_string_may_have_the_end_first():
    app, schedules = course()
    with freeze(app, NOW) as time:
        schedules.set_sync(1, "0 8 * * * until 2026-03-04 starting 2026-03-03")
        time.advance(days=9)

        assert days(time) == [3, 4]
