"""The slots of a Celery crontab's job, compared with Celery's own ``is_due``."""

import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from celery import Celery
from celery.schedules import crontab

from everbell.compat.celery_beat import as_entry, entry_times
from everbell.domain.jobs.actions import PythonAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.job_rules import read_schedule
from everbell.domain.times import US
from support.effort import EFFORT

pytestmark = pytest.mark.environment("celery")

BERLIN = ZoneInfo("Europe/Berlin")
SPRING = datetime(2027, 3, 28, 1, 10, tzinfo=BERLIN)
AUTUMN = datetime(2027, 10, 31, 1, 10, tzinfo=BERLIN)


def in_zone(when, zone):
    celery = Celery(set_as_current=False, fixups=[])
    celery.conf.timezone = zone
    return as_entry(celery, "entry", {"task": "task", "schedule": when}).schedule


def our_times(when, start, count):
    start_us = int(start.timestamp()) * US
    definition = Definition(name="entry", action=PythonAction(function="a:b"), **entry_times(when))
    schedule, _ = read_schedule(definition, "uuid", start_us)
    slots_us = schedule.slots_us(start_us, count)
    return [datetime.fromtimestamp(slot_us // US, UTC) for slot_us in slots_us]


def beat_times(when, start, count, longest_sleep_s=float("inf")):
    """Ask ``is_due`` as beat does, with a simulated clock."""
    now = start.astimezone(UTC)
    when.nowfun = lambda: now.astimezone(when.tz)
    last_run = when.now()
    times = []
    while len(times) < count:
        is_due, sleep_s = when.is_due(last_run)
        if is_due:
            times.append(now)
            last_run = when.now()
        now += timedelta(seconds=max(1, min(sleep_s, longest_sleep_s)))
    when.nowfun = None
    return times


def random_field(rng, first, last):
    low, high = sorted(rng.sample(range(first, last + 1), 2))
    step = rng.randint(2, last)
    ranges = [f"{low}-{high}", f"{high}-{low}", f"{low}-{high}/{step}"]
    return rng.choice(["*", "*", "*", f"*/{step}", low, [low, high], *ranges])


@pytest.mark.parametrize("zone", ["UTC", "Asia/Kathmandu", "Pacific/Honolulu"])
def test_random_crontabs_are_due_when_celery_says_so(zone):
    rng = random.Random(zone)
    for _ in range(50 * EFFORT):
        month = random_field(rng, 1, 12)
        fields = {
            "minute": random_field(rng, 0, 59),
            "hour": random_field(rng, 0, 23),
            "day_of_week": random_field(rng, 0, 6),
            "day_of_month": random_field(rng, 1, 31 if month == "*" else 28),  # a day that exists
            "month_of_year": month,
        }
        when = in_zone(crontab(**fields), zone)
        start = datetime(2027, 1, 1, tzinfo=UTC) + timedelta(days=rng.randrange(730))

        assert our_times(when, start, 8) == beat_times(when, start, 8), fields


@pytest.mark.parametrize(
    ("start", "minute", "hour", "ours", "beats"),
    [
        (SPRING, 30, 2, "03:00 02:30", "03:30 02:30"),
        (SPRING, 0, "*/2", "04:00 06:00", "03:00 04:00"),
        (SPRING, "*/30", "*", "01:30 03:00 03:30", "01:30 03:00 03:30"),
        (AUTUMN, 30, "2,5", "02:30 05:30", "02:30 05:30"),
        (AUTUMN, 0, "*/2", "02:00 02:00 04:00", "02:00 04:00 06:00"),
        (AUTUMN, "*/30", "*", "01:30 02:00 02:30 02:00", "01:30 02:00 02:30 03:00"),
    ],
)
def test_clock_changes_follow_our_rule(start, minute, hour, ours, beats):
    when = in_zone(crontab(minute, hour), BERLIN.key)
    count = len(ours.split())

    def on_the_clock(times):
        return " ".join(f"{at.astimezone(BERLIN):%H:%M}" for at in times)

    assert on_the_clock(our_times(when, start, count)) == ours
    # Beat wakes up at least every five minutes.
    assert on_the_clock(beat_times(when, start, count, longest_sleep_s=300)) == beats
