"""Occurrences and pins, which keep a run from being doubled or lost when its calendar changes.

An *occurrence* is one meant run, such as "the 31st of January", on whichever day it ends up. Its
name stays the same if a new holiday moves its slot. A *pin* keeps such a run at its old time.
"""

import random
from datetime import UTC, datetime

import pytest

from everbell.domain.jobs.definition import Pin
from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.base import to_us
from everbell.domain.schedule.occurrences import can_move, can_name, occurrences
from everbell.domain.schedule.pinned import PinnedSchedule
from support.effort import EFFORT

pytestmark = pytest.mark.first_case_is_basic

JANUARY = [(2027, 1)]
WHOLE_YEAR = [(2027, month) for month in range(1, 13)]
MARCH_US = to_us(datetime(2027, 3, 1, tzinfo=UTC))
JULY_US = to_us(datetime(2027, 7, 1, 12, tzinfo=UTC))
NOVEMBER_US = to_us(datetime(2027, 11, 1, tzinfo=UTC))

# Minutes and hours. In Berlin, 02:30 is skipped on 28 March, and repeated on 31 October.
TIMES = ("30 2", "30 1,2", "0 2,3", "45 2,4", "0 9")


def in_berlin_with_random_options(text, on_day_off, rng):
    return parse_schedule(
        text,
        "Europe/Berlin",
        on_day_off=on_day_off,
        exclude=["sat", rng.choice(["--06-01..--06-20", "08:00-10:00", "--07-28"])],
        jitter_s=rng.choice([0, 600]),
        dst_gap=rng.choice(["run_after", "run_after", "skip"]),
        dst_overlap=rng.choice(["first", "second"]),
        end_us=rng.choice([None, None, JULY_US]),
    )


@pytest.mark.parametrize("seed", range(2 * EFFORT))
@pytest.mark.parametrize("times", TIMES)
@pytest.mark.parametrize(
    ("template", "on_day_off", "holidays_move_it"),
    [
        ("{times} 1,28,31 * *", None, False),
        ("{times} 1,27,30 * *", "next", True),
        ("the 2nd, 23rd and last working day of March and June at 09:00", None, True),
    ],
)
def test_the_occurrences_of_a_schedule_are_exactly_its_slots(
    template, on_day_off, holidays_move_it, times, seed
):
    rng = random.Random(f"{template} {times} {seed}")
    schedule = in_berlin_with_random_options(template.format(times=times), on_day_off, rng)

    slots_by_name = occurrences(schedule, WHOLE_YEAR)

    assert can_name(schedule)
    assert can_move(schedule) is holidays_move_it
    named_us = {at for at in slots_by_name.values() if at and MARCH_US < at <= NOVEMBER_US}
    assert sorted(named_us) == schedule.slots_us(MARCH_US, 999, NOVEMBER_US)


@pytest.mark.parametrize(
    ("text", "on_day_off", "names"),
    [
        ("0 9 1,31 * *", None, ["2027-1-1", "2027-1-31"]),
        # The 31st is a Sunday. Its run may move, but its name doesn't.
        ("0 17 1,31 * *", "next", ["2027-1-1", "2027-1-31"]),
        # With several times on a day, the name has the seconds since midnight.
        ("0 0,23 2 * *", "previous", ["2027-1-2 0", "2027-1-2 82800"]),
        # A working day is named by its rank in the month; -1 is the last.
        ("the 27th and last working day of the month at 09:00", None, ["2027-1 #-1", "2027-1 #27"]),
        ("the last working day of March at 09:00", None, []),
    ],
)
def test_names_never_change_because_stored_pins_have_them(text, on_day_off, names):
    schedule = parse_schedule(text, on_day_off=on_day_off)

    assert sorted(occurrences(schedule, JANUARY)) == names


@pytest.mark.parametrize(
    ("text", "has_names"),
    [
        ("0 0-23 * * *", True),  # 24 times a day
        ("0,30 0-12 * * *", False),  # 26 times a day
        ("@every 1h", False),  # no dates
        ("every working day at 09:00", False),  # no rank, such as "the 2nd working day"
    ],
)
def test_only_dates_and_ranks_with_a_few_times_a_day_have_names(text, has_names):
    assert can_name(parse_schedule(text)) is has_names


def random_pins(slots_us, rng):
    """Pin four of the inner slots: each to no time, to a new time, or onto another slot."""
    return tuple(
        Pin(
            at_us=rng.choice([None, calendar_us + 7, *slots_us[2:9]]),
            calendar_us=calendar_us,
            is_shared=rng.random() < 0.3,  # another occurrence has the same slot, so it stays
        )
        for calendar_us in rng.sample(slots_us[1:-1], 4)
    )


def test_pins_add_and_remove_only_their_own_slots():
    rng = random.Random(1)
    daily = parse_schedule("0 9 * * *")
    slots_us = daily.slots_us(MARCH_US, 12)

    for _ in range(100 * EFFORT):
        pins = random_pins(slots_us, rng)
        removed_us = {pin.calendar_us for pin in pins if not pin.is_shared}
        added_us = {pin.at_us for pin in pins if pin.at_us}
        expected_us = sorted((set(slots_us) - removed_us) | added_us)

        pinned = PinnedSchedule(daily, pins)

        assert pinned.slots_us(MARCH_US, 99, slots_us[-1]) == expected_us
        assert [pinned.previous_us(at) for at in expected_us[1:]] == expected_us[:-1]
