"""Ranges of the day, several parts, counted days and `30L`, against independent oracles."""

import calendar
import random
import re
from datetime import UTC, datetime, timedelta
from itertools import islice
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest
from cronsim import CronSim
from dateutil import rrule

from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.base import to_us
from support.effort import EFFORT
from support.schedules.schedule_reference import NIGHTS, brute_force, random_expression

START = datetime(2027, 1, 1, tzinfo=UTC)
each_night = pytest.mark.parametrize(("zone", "day"), NIGHTS)
each_seed = pytest.mark.parametrize("seed", range(2 * EFFORT))


def clock(minute):
    return f"{minute // 60 % 24:02}:{minute % 60:02}"


def minute_of(wall):
    return wall.hour * 60 + wall.minute


def assert_night(text, rules, zone, day, chance, **options):
    """Compare three days, in both directions, with a walk through all their minutes."""
    gap = chance.choice(["run_after", "skip"])
    overlap = chance.choice(["first", "second", "both"])
    walks = [brute_force(rule, zone, day, gap=gap, overlap=overlap) for rule in rules]
    expected = sorted({to_us(at) for walk in walks for at in walk})
    first = datetime.fromisoformat(day).replace(tzinfo=UTC) - timedelta(1)

    schedule = parse_schedule(text, zone, dst_gap=gap, dst_overlap=overlap, **options)

    assert schedule.slots_us(to_us(first), 5000, to_us(first + timedelta(3))) == expected, text
    assert [schedule.previous_us(slot) for slot in expected[1:]] == expected[:-1], text


@each_night
@each_seed
def test_a_range_has_whole_steps_from_its_first_time(zone, day, seed):
    chance = random.Random(f"{zone} {day} {seed}")
    is_hours = seed % 2 == 1
    step = chance.choice([60, 120, 300] if is_hours else [7, 20, 45, 90])
    first = chance.randrange(-180, 150, 10) % 1440
    length = chance.randrange(300, 1400, 10)
    span = chance.choice(["from {} to {}", "between {} and {}"])
    text = f"every {step // 60} hours " if is_hours else f"every {step} minutes "
    text += span.format(clock(first), clock(first + length))
    has_days = first + length < 1440
    if has_days:
        text += " on Friday and Sunday"

    def matches(wall):
        elapsed = (minute_of(wall) - first) % 1440
        is_day = not has_days or wall.isoweekday() in {5, 7}
        return is_day and elapsed <= length and elapsed % step == 0

    assert_night(text, [SimpleNamespace(matches=matches, fixed=is_hours)], zone, day, chance)


@each_night
def test_each_part_keeps_its_rule_for_clock_changes(zone, day):
    chance = random.Random(f"{zone} {day}")
    parts = [random_expression(chance, days=0) for _ in range(3)]

    assert_night("; ".join(part.text for part in parts), parts, zone, day, chance)


def test_several_parts_are_the_union_of_cronsims_times():
    parts = ["0 7 * * 1-5", "15 11 * * 6", "0 7 L * *", "30 2 * * 0"]
    start = START.astimezone(ZoneInfo("Europe/Stockholm"))
    union = {to_us(at) for part in parts for at in islice(CronSim(part, start), 400)}

    schedule = parse_schedule("; ".join(parts), "Europe/Stockholm")

    assert schedule.slots_us(to_us(start), 400) == sorted(union)[:400]


@each_night
@each_seed
def test_counted_days_are_the_daily_rule_of_dateutil(zone, day, seed):
    chance = random.Random(f"{zone} {day} {seed}")
    step = chance.choice([2, 2, 3, 4, 45, 366])
    start = datetime.fromisoformat(day).replace(hour=chance.choice([1, 23]), tzinfo=ZoneInfo(zone))
    start -= timedelta(step * chance.randint(3, 9) - seed % 2)
    dates = {at.date() for at in rrule.rrule(rrule.DAILY, start, interval=step, count=12)}
    minutes = (15, 105, 135, 1410)
    text = "every other day" if step == 2 else f"every {step} days"
    text += " at " + ", ".join(map(clock, minutes))

    def matches(wall):
        return wall.date() in dates and minute_of(wall) in minutes

    rule = SimpleNamespace(matches=matches, fixed=True)
    assert_night(text, [rule], zone, day, chance, start_us=to_us(start))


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

    assert [slot.day for slot in advised.slots(START, 3)] == [day, 28, day]
    assert not advised.lint()
