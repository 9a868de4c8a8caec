"""Jitter and a move off a day off change when a run starts, and never whether it happens."""

import random
from datetime import datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.definition import Definition
from everbell.domain.schedule import Schedule, parse_schedule
from everbell.domain.schedule.base import aware, to_us
from everbell.domain.schedule.occurrences import occurrences
from everbell.domain.times import DAY_US, HOUR_US, MINUTE_US

ZONES = ("UTC", "Europe/Berlin", "America/Chicago", "Asia/Jerusalem")


def us(text: str, zone: str = "UTC") -> int:
    return to_us(datetime.fromisoformat(text).replace(tzinfo=ZoneInfo(zone)))


FROM_US = us("2027-03-01")


def forwards(schedule: Schedule, until_us: int) -> list[int]:
    return schedule.slots_us(FROM_US - 60 * DAY_US, 10_000, until_us)


def backwards(schedule: Schedule, until_us: int) -> list[int]:
    slots = []
    at_us = schedule.previous_us(until_us + 1)
    while at_us is not None:
        slots.append(at_us)
        at_us = schedule.previous_us(at_us)
    return slots[::-1]


def days(schedule: Schedule) -> list[str]:
    slots = forwards(schedule, FROM_US + 400 * DAY_US)
    return [f"{aware(at_us, ZoneInfo(schedule.tz)):%m-%d}" for at_us in slots]


@pytest.mark.parametrize("seed", range(150))
def test_jitter_delays_each_run_and_adds_or_drops_none(seed: int) -> None:
    pick = random.Random(seed)
    text, jitter_s = pick.choice(
        [
            ("50 23 * * *", 3600),
            ("30 2 * * *", 86_400),
            ("0 9,21 * * *", 6 * 3600),
            ("45 * * * *", 1800),
            ("@every 7h", 3 * 3600),
            ("0 23 * * fri; 0 6 * * mon", 4 * 3600),
        ]
    )
    zone = pick.choice(ZONES)
    exclusions = [
        "sat,sun",
        "22:00-06:00",
        "2027-03-10",
        "2027-03-29..2027-03-30",
        "mon 09:10-12:00",
    ]
    options: dict[str, Any] = {
        "exclude": pick.sample(exclusions, pick.randrange(3)),
        "end_us": FROM_US + pick.randrange(24, 40 * 24) * HOUR_US,
    }
    plain = parse_schedule(text, zone, start_us=FROM_US, **options)
    jittered = parse_schedule(
        text, zone, start_us=FROM_US, jitter_s=jitter_s, hash_key=str(seed), **options
    )
    _, shift_us = jittered.core()
    until_us = FROM_US + 50 * DAY_US

    slots = forwards(jittered, until_us)

    assert slots == backwards(jittered, until_us)
    # Only a delay has microseconds. A run from before the start may still be waiting for it.
    written = sorted(at_us - shift_us if at_us % MINUTE_US else at_us for at_us in slots)
    assert [at_us for at_us in written if at_us >= FROM_US] == forwards(plain, until_us)
    allowed = parse_schedule("* * * * * *", zone, **options)
    seconds = [at_us - at_us % 1_000_000 for at_us in slots]
    assert all(allowed.next_us(at_us - 1) == at_us for at_us in seconds)


def test_a_run_without_its_delay_keeps_its_name() -> None:
    schedule = parse_schedule("59 23 * * *", exclude=["sat,sun"], jitter_s=3600, hash_key="a")

    slots = occurrences(schedule, [(2027, 3)])

    assert slots["2027-3-5"] == us("2027-03-05T23:59")
    assert slots["2027-3-7"] is None


@pytest.mark.parametrize("seed", range(150))
def test_the_bounds_apply_to_the_day_before_its_move(seed: int) -> None:
    pick = random.Random(seed)
    text = pick.choice(["0 9 * * *", "0 9,17 * * sat,wed", "0 9 1,6,7,14,27 * *", "0 0,12 * * *"])
    zone = ZoneInfo(pick.choice(ZONES))
    direction, step = pick.choice([("next", 1), ("previous", -1)])
    start_us = FROM_US + pick.randrange(14 * 24) * HOUR_US
    end_us = start_us + pick.randrange(30 * 24) * HOUR_US
    planned = parse_schedule(text, zone.key, start_us=start_us, end_us=end_us)
    until_us = end_us + 40 * DAY_US
    expected = set()
    for at_us in forwards(planned, until_us):
        local = aware(at_us, zone)
        while local.weekday() >= 5:
            local += timedelta(days=step)
        expected.add(to_us(local))

    moved = parse_schedule(text, zone.key, start_us=start_us, end_us=end_us, on_day_off=direction)

    assert forwards(moved, until_us) == sorted(expected)
    assert backwards(moved, until_us) == sorted(expected)


def test_the_first_counted_month_can_move_in_front_of_its_start() -> None:
    text = "every 3 months on the 1st at 09:00 starting 2027-05-01"
    job = Definition(
        name="vat", action=CommandAction(argv=()), schedule=text, on_day_off="previous"
    )

    schedule = compile_schedule(job, "uuid", FROM_US)

    assert schedule is not None
    assert days(schedule)[:2] == ["04-30", "07-30"]


@pytest.mark.parametrize(
    ("text", "direction", "day"),
    [("0 9 7 * *", "previous", "03-05"), ("0 9,17 6 * *", "next", "03-08")],
)
def test_a_one_time_job_that_moves_has_one_run(text: str, direction: Any, day: str) -> None:
    action = CommandAction(argv=())
    job = Definition(name="once", action=action, schedule=text, on_day_off=direction, repeat=False)

    schedule = compile_schedule(job, "uuid", FROM_US)

    assert schedule is not None
    assert len(schedule.slots_us(FROM_US, 5)) == 1
    assert days(schedule)[-1] == day
