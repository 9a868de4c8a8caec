"""No question about a schedule walks through the 86,400 slots that one day can have.

The schedule is due every second, and the questions are about Saturday, 3 April 2027. With
`on_day_off="previous"`, the runs of that day move to Friday. A "step" is a search for one slot.
"""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from everbell.domain.jobs.definition import Pin
from everbell.domain.schedule import days_off, diff, parse_schedule
from everbell.domain.schedule.base import to_us
from everbell.domain.schedule.explain import explain
from everbell.domain.schedule.pinned import PinnedSchedule
from everbell.domain.schedule.wall import WallSchedule

EVERY_SECOND = "0-59 0-59 0-23 1-31 * *"
# The first and the last zone to begin a day, and one whose clocks change at midnight.
ZONES = ("Pacific/Kiritimati", "Pacific/Pago_Pago", "America/Santiago")
SATURDAY = datetime(2027, 4, 3, 12)
DAY_US = 86_400_000_000
# A preview looks at up to 4,000 slots for excluded ones, and the rest takes a few hundred steps.
MOST_STEPS = 5000
EXCLUSIONS = ("sat,sun", "2027-04-02", "12:00-13:00")

each_zone = pytest.mark.parametrize("zone", ZONES)
each_jitter = pytest.mark.parametrize("jitter_s", [0, 86_400], ids=["no jitter", "jitter of a day"])


def saturday_noon_us(zone):
    return to_us(SATURDAY.replace(tzinfo=ZoneInfo(zone)))


def limit_steps(monkeypatch, most):
    """Fail the test as soon as schedules have taken this many steps, in either direction."""
    steps = []
    for name in ("next_us", "previous_us"):

        def counted(schedule, at_us, step=getattr(WallSchedule, name)):
            steps.append(at_us)
            assert len(steps) < most, "a question walks through the slots"
            return step(schedule, at_us)

        monkeypatch.setattr(WallSchedule, name, counted)


def unpinned(schedule, at_us):
    return schedule


def pinned(schedule, at_us):
    """Move one run, ten days after `at_us`, to the day before."""
    pin = Pin(at_us=at_us + 9 * DAY_US + 1, calendar_us=at_us + 10 * DAY_US, is_shared=False)
    return PinnedSchedule(schedule, (pin,))


@each_zone
@each_jitter
@pytest.mark.parametrize("on_day_off", [None, "previous", "next"])
@pytest.mark.parametrize("exclude", [(), EXCLUSIONS], ids=["no exclusions", "exclusions"])
@pytest.mark.parametrize("apply_pins", [unpinned, pinned])
def test_questions_about_a_day_take_few_steps(
    zone, jitter_s, on_day_off, exclude, apply_pins, monkeypatch
):
    noon_us = saturday_noon_us(zone)
    next_week_us = noon_us + 7 * DAY_US
    options = {"on_day_off": on_day_off, "exclude": exclude, "jitter_s": jitter_s}

    # This is the main check: all calls below fail if together they reach the limit.
    limit_steps(monkeypatch, MOST_STEPS)
    schedule = apply_pins(parse_schedule(EVERY_SECOND, zone, **options), noon_us)
    days_off.no_slot_note(schedule, noon_us)
    days_off.excluded_warning(schedule, noon_us)
    parse_schedule(EVERY_SECOND, zone, start_us=noon_us, end_us=next_week_us, **options)
    diff.moves(schedule, schedule, noon_us, next_week_us, most=10)
    preview = explain(schedule, noon_us, 3)

    assert len(preview.slots) == 3


def moved_to_friday(zone, jitter_s, **options):
    return parse_schedule(EVERY_SECOND, zone, on_day_off="previous", jitter_s=jitter_s, **options)


def note_about_saturday(zone, jitter_s, *, start_us):
    schedule = moved_to_friday(zone, jitter_s, start_us=start_us)
    return days_off.no_slot_note(schedule, saturday_noon_us(zone))


@each_zone
@each_jitter
def test_a_run_moves_to_friday_if_the_job_started_long_ago(zone, jitter_s):
    assert "its run moves to Fri 2 Apr" in note_about_saturday(zone, jitter_s, start_us=0)


@each_zone
@each_jitter
def test_a_run_moves_to_friday_if_the_job_starts_on_saturday(zone, jitter_s):
    note = note_about_saturday(zone, jitter_s, start_us=saturday_noon_us(zone))

    assert "its run moves to Fri 2 Apr" in note


@each_zone
@each_jitter
def test_no_run_moves_to_friday_if_the_job_starts_after_the_weekend(zone, jitter_s):
    note = note_about_saturday(zone, jitter_s, start_us=saturday_noon_us(zone) + 2 * DAY_US)

    assert "its run moves to Fri 2 Apr" not in note
