"""No question about a schedule walks through the 86,400 slots that one day can have."""

from datetime import datetime, timedelta
from itertools import product
from zoneinfo import ZoneInfo

import pytest

from everbell.domain.schedule import days_off, diff, parse_schedule
from everbell.domain.schedule.base import to_us
from everbell.domain.schedule.explain import explain
from everbell.domain.schedule.pinned import Exchange, PinnedSchedule
from everbell.domain.schedule.wall import WallSchedule

EVERY_SECOND = "0-59 0-59 0-23 1-31 * *"
# The first and the last zone to begin a day, and one whose clocks change at midnight.
ZONES = ("Pacific/Kiritimati", "Pacific/Pago_Pago", "America/Santiago")
SATURDAY = datetime(2027, 4, 3, 12)
DAY_US = 86_400_000_000
# A preview looks at up to 4,000 slots for excluded ones, and the rest takes a few hundred steps.
MOST_STEPS = 5000


@pytest.mark.parametrize("zone", ZONES)
@pytest.mark.parametrize("on_day_off", [None, "previous", "next"])
def test_questions_about_a_day_take_few_steps(zone, on_day_off, monkeypatch):
    steps = []
    for name in ("next_us", "previous_us"):

        def counted(schedule, at_us, step=getattr(WallSchedule, name)):
            steps.append(at_us)
            assert len(steps) < MOST_STEPS
            return step(schedule, at_us)

        monkeypatch.setattr(WallSchedule, name, counted)
    at_us = to_us(SATURDAY.replace(tzinfo=ZoneInfo(zone)))
    exclusions = ((), ("sat,sun", "2027-04-02", "12:00-13:00"))
    pins = (Exchange(at_us + 9 * DAY_US + 1, at_us + 10 * DAY_US, is_shared=False),)
    for exclude, jitter_s, is_pinned in product(exclusions, (0, 86_400), (False, True)):
        steps.clear()
        schedule = parse_schedule(
            EVERY_SECOND, zone, on_day_off=on_day_off, exclude=exclude, jitter_s=jitter_s
        )
        schedule = PinnedSchedule(schedule, pins) if is_pinned else schedule
        days_off.no_slot_note(schedule, at_us)
        days_off.excluded_warning(schedule, at_us)
        days_off.cut_off_warning(schedule, at_us, at_us, at_us + 7 * DAY_US)
        diff.moves(schedule, schedule, at_us, at_us + 7 * DAY_US, 0, most=10)
        assert len(explain(schedule, at_us, 3).slots) == 3


@pytest.mark.parametrize("zone", ZONES)
@pytest.mark.parametrize("jitter_s", [0, 86_400])
def test_a_run_moves_exactly_if_the_job_has_started_by_its_last_new_time(zone, jitter_s):
    saturday = SATURDAY.replace(tzinfo=ZoneInfo(zone))
    options = {"on_day_off": "previous", "jitter_s": jitter_s}
    shift_us = parse_schedule(EVERY_SECOND, zone, **options).core()[1]
    last_on_friday_us = to_us(saturday.replace(hour=0) - timedelta(seconds=1)) + shift_us
    for start_us in (0, last_on_friday_us, last_on_friday_us + 1):
        schedule = parse_schedule(EVERY_SECOND, zone, start_us=start_us, **options)
        note = days_off.no_slot_note(schedule, to_us(saturday))
        assert ("its run moves to Fri 2 Apr" in note) == (start_us <= last_on_friday_us), note
