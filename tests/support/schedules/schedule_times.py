"""Prints the slots of each text in the JSON on standard input. It also runs in each release."""

import json
import sys
from datetime import datetime
from zoneinfo import ZoneInfo

from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.base import Schedule, aware, to_us

_BEFORE_CLOCK_CHANGES_US = (1_806_192_000_000_000, 1_824_940_800_000_000)
"""00:00 UTC on 28 March and 31 October 2027."""


def slots_of(text):
    """Return some slots of a text in Stockholm; None = the text is refused."""
    try:
        schedule = parse_schedule(text, "Europe/Stockholm", start_us=1_800_000_000_000_000)
    except ScheduleError:
        return None
    return [schedule.slots_us(after_us, 30) for after_us in _BEFORE_CLOCK_CHANGES_US]


if __name__ == "__main__":
    print(json.dumps([slots_of(text) for text in json.load(sys.stdin)]))


def slots_after(schedule: Schedule, after: datetime, limit: int) -> list[datetime]:
    """Return the next slots, in the schedule's time zone."""
    return [aware(at_us, ZoneInfo(schedule.tz)) for at_us in schedule.slots_us(to_us(after), limit)]


def slots_before(schedule: Schedule, before: datetime, limit: int) -> list[datetime]:
    """Return the last slots, newest first, in the schedule's time zone."""
    slots: list[datetime] = []
    at_us = schedule.previous_us(to_us(before))
    while at_us is not None and len(slots) < limit:
        slots.append(aware(at_us, ZoneInfo(schedule.tz)))
        at_us = schedule.previous_us(at_us)
    return slots
