"""The named occurrences of a schedule are its slots, and pins exchange exactly their own."""

import random
from datetime import UTC, datetime

import pytest

from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.base import to_us
from everbell.domain.schedule.occurrences import can_move, can_name, occurrences
from everbell.domain.schedule.pinned import Exchange, PinnedSchedule
from support.effort import EFFORT

MONTHS = [(2027, month) for month in range(1, 13)]
FROM_US, TO_US = (to_us(datetime(2027, month, 1, tzinfo=UTC)) for month in (3, 11))


@pytest.mark.parametrize("seed", range(24 * EFFORT))
def test_the_occurrences_of_a_year_are_its_slots(seed):
    rng = random.Random(seed)
    # In Berlin, 02:30 is skipped on 28 March, and repeated on 31 October.
    times = ("30 2", "30 1,2", "0 2,3", "45 2,4", "0 9")[seed % 5]
    text, way = [
        (f"{times} 1,28,31 * *", None),
        (f"{times} 1,27,30 * *", "next"),
        ("the 2nd, 23rd and last working day of March and June at 09:00", None),
    ][seed % 3]
    schedule = parse_schedule(
        text,
        "Europe/Berlin",
        on_day_off=way,
        exclude=["sat", *rng.sample(["--06-01..--06-20", "08:00-10:00", "--07-28"], 1)],
        jitter_s=rng.choice([0, 600]),
        dst_gap=rng.choice(["run_after", "run_after", "skip"]),
        dst_overlap=rng.choice(["first", "second"]),
        end_us=rng.choice([None, None, (FROM_US + TO_US) // 2]),
    )
    assert (can_name(schedule), can_move(schedule)) == (True, seed % 3 > 0)
    found = {at for at in occurrences(schedule, MONTHS).values() if at and FROM_US < at <= TO_US}
    assert sorted(found) == schedule.slots_us(FROM_US, 999, TO_US)


@pytest.mark.parametrize(
    ("text", "way", "names"),
    [
        ("0 9 1,31 * *", None, ["2027-1-1", "2027-1-31"]),
        ("0 17 1,31 * *", "next", ["2027-1-1", "2027-1-31"]),
        ("0 0,23 2 * *", "previous", ["2027-1-2 0", "2027-1-2 82800"]),
        ("the 27th and last working day of the month at 09:00", None, ["2027-1 #-1", "2027-1 #27"]),
        ("the last working day of March at 09:00", None, []),
    ],
)
def test_names_never_change_because_stored_pins_have_them(text, way, names):
    assert sorted(occurrences(parse_schedule(text, on_day_off=way), MONTHS[:1])) == names


@pytest.mark.parametrize(
    ("text", "has_names"),
    [
        ("0 0-23 * * *", True),
        ("0,30 0-12 * * *", False),
        ("@every 1h", False),
        ("every working day at 09:00", False),
    ],
)
def test_only_dates_and_ranks_with_a_few_times_have_names(text, has_names):
    assert can_name(parse_schedule(text)) is has_names


def test_pins_add_and_remove_only_their_slots():
    rng, calendar = random.Random(1), parse_schedule("0 9 * * *")
    slots = calendar.slots_us(FROM_US, 12)
    for _ in range(100 * EFFORT):
        pins = [
            Exchange(rng.choice([None, at + 7, *slots[2:9]]), at, rng.random() < 0.3)
            for at in rng.sample(slots[1:-1], 4)
        ]
        gone = {it.calendar_us for it in pins if not it.is_shared}
        expected = sorted({*slots} - gone | {it.at_us for it in pins if it.at_us})
        pinned = PinnedSchedule(calendar, tuple(pins))
        assert pinned.slots_us(FROM_US, 99, slots[-1]) == expected
        assert [pinned.previous_us(at) for at in expected[1:]] == expected[:-1]
