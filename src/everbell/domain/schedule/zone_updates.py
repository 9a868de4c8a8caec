"""Recognizes a slot that was computed before the rules of its time zone were updated."""

from everbell.domain.schedule.base import Schedule
from everbell.domain.schedule.intervals import EverySchedule
from everbell.domain.times import US

_SHIFT_MINUTES = (60, -60, 30, -30, 120, -120, 180, -180, 15, -15, 45, -45, 90, -90)
"""The likeliest first. In doubt a slot has moved later, so it can't run twice."""


def zone_shift_us(schedule: Schedule, stored_us: int) -> int:
    """Return how much later (us) the schedule now has a stored slot; 0 = no update explains it."""
    if schedule.tz == "UTC":
        return 0
    core, _ = schedule.core()
    if isinstance(core, EverySchedule):
        return 0
    next_us = schedule.next_us(stored_us - 1)
    if next_us == stored_us:
        return 0
    neighbors = (next_us, schedule.previous_us(stored_us))
    shifts_us = (minutes * 60 * US for minutes in _SHIFT_MINUTES)
    return next((shift_us for shift_us in shifts_us if stored_us + shift_us in neighbors), 0)
