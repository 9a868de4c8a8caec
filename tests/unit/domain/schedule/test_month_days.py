"""Counted months, relative weekdays, weekdays on a date and `starting`, against dateutil.

The zones change their clocks at 02:00, by half an hour (Lord Howe), and at midnight (Havana).
"""

import random
from datetime import UTC, datetime, timedelta

import pytest
from dateutil import rrule, tz
from dateutil.relativedelta import relativedelta

from everbell import every, on
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.definition import Definition
from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.typed_start import with_iso_start
from everbell.domain.schedule.words import ordinal
from support.effort import EFFORT

ZONES = ("America/New_York", "Europe/Berlin", "Australia/Lord_Howe", "America/Havana")
NAMES = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
RANKS = {"1st": 1, "2nd": 2, "3rd": 3, "4th": 4, "5th": 5, "last": -1}
CLOCKS = ("00:00", "00:30", "01:45", "02:15", "02:30", "09:00", "23:59")
FIRST = datetime.fromisoformat("2026-11-01")
END = datetime.fromisoformat("2032-01-01")
CASES = 20 * EFFORT


def microseconds(at):
    return int(at.timestamp()) * 1_000_000


def instant_us(local, zone):
    """Return the first instant with a local time, or the end of the gap that skips it."""
    at = local.replace(tzinfo=tz.gettz(zone))
    while not tz.datetime_exists(at):
        at += timedelta(minutes=1)
    return microseconds(at)


def relative_weekday(chance, _start):
    wanted = chance.randrange(7)
    other = chance.randrange(7)
    rank = chance.choice(list(RANKS))
    side, sign = chance.choice([("after", 1), ("before", -1)])
    months, numbers = chance.choice([("the month", None), ("March and November", (3, 11))])
    weekday = rrule.weekday(other, RANKS[rank])
    named = rrule.rrule(rrule.MONTHLY, FIRST, count=70, byweekday=weekday, bymonth=numbers)
    step = relativedelta(days=sign, weekday=rrule.weekday(wanted, sign))
    words = f"the {NAMES[wanted]} {side} the {rank} {NAMES[other]} of {months}"
    return words, [day + step for day in named]


def weekday_on_date(chance, _start):
    weekday = chance.randrange(7)
    day = chance.randint(1, 31)
    days = rrule.rrule(rrule.MONTHLY, FIRST, until=END, byweekday=weekday, bymonthday=day)
    return f"every {NAMES[weekday]} the {ordinal(day)}", days


def counted_months(chance, start):
    step = chance.choice([2, 3, 5, 7, 13, 60])
    day = chance.randint(1, 31)
    weekday = chance.randrange(7)
    rank = chance.choice(list(RANKS))
    words, rule = chance.choice(
        [
            (ordinal(day), {"bymonthday": day}),
            ("last day", {"bymonthday": -1}),
            (f"{rank} {NAMES[weekday]}", {"byweekday": rrule.weekday(weekday, RANKS[rank])}),
        ]
    )
    days = rrule.rrule(rrule.MONTHLY, start, interval=step, until=END, **rule)
    return f"every {step} months on the {words}", days


@pytest.mark.parametrize("zone", ZONES)
@pytest.mark.parametrize("form", [relative_weekday, weekday_on_date, counted_months])
def test_a_form_has_the_times_of_dateutil(form, zone):
    chance = random.Random(zone)
    compared = 0
    for _ in range(CASES):
        start = FIRST + timedelta(days=chance.randint(61, 400))
        words, days = form(chance, start)
        clock = chance.choice(CLOCKS)
        times = (datetime.fromisoformat(f"{day.date()}T{clock}") for day in days)
        meant = [instant_us(at, zone) for at in times if start <= at < END]
        start_us = instant_us(start, zone)

        schedule = parse_schedule(f"{words} at {clock}", zone, start_us=start_us)
        slots = schedule.slots_us(start_us - 1, len(meant) + 1)

        assert [slot for slot in slots if slot < instant_us(END, zone)] == meant, (words, clock)
        compared += len(meant)
    assert compared > 50


@pytest.mark.parametrize("zone", ZONES)
def test_an_interval_first_runs_at_its_local_start(zone):
    chance = random.Random(zone)
    for _ in range(CASES):
        hours = chance.randint(1, 500)
        start = FIRST + timedelta(days=chance.randint(0, 400), hours=chance.randint(4, 23))
        first = start.replace(tzinfo=tz.gettz(zone)).astimezone(UTC)
        meant = rrule.rrule(rrule.HOURLY, first, interval=hours, count=50)
        text = f"every {hours} hours starting {start:%Y-%m-%d %H:%M}"

        job = Definition(name="a", action=CommandAction(argv=()), schedule=text, timezone=zone)
        slots = compile_schedule(job, "-", 0).slots_us(0, 50)

        assert list(slots) == list(map(microseconds, meant)), text


@pytest.mark.parametrize(
    "text",
    ["daily  starting  2027-03-01", "@daily starting 2027-03-01T09:00+01:00  until 2027-04-01"],
)
def test_a_start_that_the_previous_release_reads_is_stored_as_typed(text):
    assert with_iso_start(text) == text


@pytest.mark.parametrize(
    ("built", "text"),
    [
        (every(4).months.on(12), "every 4 months on the 12th"),
        (every(7).months.on("the last Friday"), "every 7 months on the last Friday"),
        (every.friday.the(13), "every friday the 13th"),
        (on.friday.after("the 1st Monday of May"), "the friday after the 1st Monday of May"),
        (on.friday.before("the 1st Monday of May"), "the friday before the 1st Monday of May"),
    ],
)
def test_python_builds_each_form(built, text):
    assert built.at("06:00").text == f"{text} at 06:00"


def test_a_day_that_counts_from_the_end_is_described_as_one_day():
    assert parse_schedule("0 9 L-2 * *").describe().startswith("the 3rd-to-last day of the month")
