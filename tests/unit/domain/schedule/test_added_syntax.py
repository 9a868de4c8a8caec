"""Ranges of the day, several parts, counted days and `30L`, against independent oracles.

A "night" is a zone with the day of a clock change. Around it, the slots of a random schedule must
be those of a reference, which walks through all minutes and asks a `Rule` about each of them.
Times of the day are in minutes after midnight.
"""

import calendar
import random
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import NamedTuple
from zoneinfo import ZoneInfo

import pytest
from cronsim import CronSim
from dateutil import rrule

from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.base import to_us
from support.effort import EFFORT
from support.schedules.schedule_reference import NIGHTS, brute_force, random_expression

START = datetime(2027, 1, 1, tzinfo=UTC)
HOUR = 60
DAY = 24 * HOUR
FRIDAY_AND_SUNDAY = {5, 7}
EVEN_SEEDS = range(0, 2 * EFFORT, 2)
ODD_SEEDS = range(1, 2 * EFFORT, 2)
each_night = pytest.mark.parametrize(("zone", "day"), NIGHTS)


class Rule(NamedTuple):
    """What a schedule means, in the form that the reference needs."""

    matches: Callable[[datetime], bool]  # whether a local time is a slot
    fixed: bool  # whether `dst_gap` and `dst_overlap` apply when the clocks skip or repeat a slot


def time_text(minute):
    return f"{minute // 60 % 24:02}:{minute % 60:02}"


def minute_of(local):
    return local.hour * HOUR + local.minute


def assert_slots_follow_rules(text, rules, zone, day, chance, **options):
    """Compare three days with the reference, in both directions, under random DST options."""
    gap = chance.choice(["run_after", "skip"])
    overlap = chance.choice(["first", "second", "both"])
    walks = [brute_force(rule, zone, day, gap=gap, overlap=overlap) for rule in rules]
    expected = sorted({to_us(at) for walk in walks for at in walk})
    first = datetime.fromisoformat(day).replace(tzinfo=UTC) - timedelta(days=1)
    last = first + timedelta(days=3)

    schedule = parse_schedule(text, zone, dst_gap=gap, dst_overlap=overlap, **options)
    slots = schedule.slots_us(to_us(first), limit=5000, until_us=to_us(last))
    predecessors = [schedule.previous_us(slot) for slot in expected[1:]]

    assert slots == expected, text
    assert predecessors == expected[:-1], text


def random_range(chance, step):
    """Return words such as "from 22:10 to 06:00", and a check for each `step` minutes in them.

    The range begins between 21:00 and 02:20, so that it often includes the clock change.
    """
    first = chance.randrange(-3 * HOUR, 2 * HOUR + 30, 10) % DAY
    length = chance.randrange(5 * HOUR, 23 * HOUR + 20, 10)
    form = chance.choice(["from {} to {}", "between {} and {}"])
    words = form.format(time_text(first), time_text(first + length))
    weekdays = range(1, 8)
    if first + length < DAY:  # only a range that ends before midnight gets weekdays
        words += " on Friday and Sunday"
        weekdays = FRIDAY_AND_SUNDAY

    def is_step(local):
        elapsed = (minute_of(local) - first) % DAY
        return local.isoweekday() in weekdays and elapsed <= length and elapsed % step == 0

    return words, is_step


@each_night
@pytest.mark.parametrize("seed", EVEN_SEEDS)
def test_steps_of_minutes_count_from_the_first_time_of_a_range(zone, day, seed):
    chance = random.Random(f"{zone} {day} {seed}")
    minutes = chance.choice([7, 20, 45, 90])
    words, is_step = random_range(chance, step=minutes)
    rule = Rule(is_step, fixed=False)

    assert_slots_follow_rules(f"every {minutes} minutes {words}", [rule], zone, day, chance)


@each_night
@pytest.mark.parametrize("seed", ODD_SEEDS)
def test_steps_of_hours_are_fixed_times_that_count_from_the_first_time_of_a_range(zone, day, seed):
    chance = random.Random(f"{zone} {day} {seed}")
    hours = chance.choice([1, 2, 5])
    words, is_step = random_range(chance, step=hours * HOUR)
    rule = Rule(is_step, fixed=True)

    assert_slots_follow_rules(f"every {hours} hours {words}", [rule], zone, day, chance)


@each_night
def test_each_part_keeps_its_rule_for_clock_changes(zone, day):
    chance = random.Random(f"{zone} {day}")
    parts = [random_expression(chance, days=0) for _ in range(3)]
    text = "; ".join(part.text for part in parts)

    assert_slots_follow_rules(text, parts, zone, day, chance)


def test_several_parts_are_the_union_of_cronsims_times():
    parts = ["0 7 * * 1-5", "15 11 * * 6", "0 7 L * *", "30 2 * * 0"]
    start = START.astimezone(ZoneInfo("Europe/Stockholm"))
    union = {to_us(at) for part in parts for at in islice(CronSim(part, start), 400)}

    schedule = parse_schedule("; ".join(parts), "Europe/Stockholm")

    assert schedule.slots_us(to_us(start), 400) == sorted(union)[:400]


@each_night
@pytest.mark.parametrize(
    ("seed", "days_after_change"),
    [(seed, 0) for seed in EVEN_SEEDS] + [(seed, 1) for seed in ODD_SEEDS],
)
def test_counted_days_are_the_daily_rule_of_dateutil(zone, day, seed, days_after_change):
    """The job started 3 to 9 steps before a run on the day of the clock change, or the next day."""
    chance = random.Random(f"{zone} {day} {seed}")
    step_days = chance.choice([2, 2, 3, 4, 45, 366])
    start_hour = chance.choice([1, 23])
    steps_before = chance.randint(3, 9)
    run_day = datetime.fromisoformat(day) + timedelta(days=days_after_change)
    start_day = run_day - timedelta(days=steps_before * step_days)
    start = start_day.replace(hour=start_hour, tzinfo=ZoneInfo(zone))

    times = ["00:15", "01:45", "02:15", "23:30"]
    days_text = "every other day" if step_days == 2 else f"every {step_days} days"
    text = f"{days_text} at {', '.join(times)}"
    dates = {at.date() for at in rrule.rrule(rrule.DAILY, start, interval=step_days, count=12)}

    def is_slot(local):
        return local.date() in dates and time_text(minute_of(local)) in times

    rule = Rule(is_slot, fixed=True)

    assert_slots_follow_rules(text, [rule], zone, day, chance, start_us=to_us(start))


@pytest.mark.parametrize("day", [29, 30, 31])
@pytest.mark.parametrize("text", ["0 2 {}L * *", "the {} or last day of the month at 02:00"])
def test_a_short_month_runs_on_its_last_day(text, day):
    zone = ZoneInfo("Europe/Stockholm")  # in these years, its clocks change on each of the days
    expected = [
        to_us(datetime(year, month, min(day, calendar.monthrange(year, month)[1]), 2, tzinfo=zone))
        for year in range(2027, 2039)
        for month in range(1, 13)
    ]

    schedule = parse_schedule(text.format(day), zone.key)

    assert schedule.slots_us(to_us(START), len(expected)) == expected


@pytest.mark.parametrize("day", [29, 30, 31])
def test_the_note_for_a_missing_day_leads_to_a_run_in_each_month(day):
    [note] = parse_schedule(f"0 8 {day} * *").lint()
    field = re.search(r"\b\d*L\b", note)[0]

    advised = parse_schedule(f"0 8 {field} * *")

    january_to_march = [slot.day for slot in advised.slots(START, 3)]
    assert january_to_march == [day, 28, day]
    assert not advised.lint()
