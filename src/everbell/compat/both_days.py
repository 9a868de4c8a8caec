"""Helps to import intervals, and schedules in which both day fields must match.

APScheduler, Celery beat and systemd read "the 13th" with "Friday" as Friday the 13th.
"""

import re
from collections.abc import Collection
from datetime import timedelta
from typing import NamedTuple

WEEKDAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")


class NotImported(ValueError):
    """Why a job of another scheduler can't be imported."""


class Days(NamedTuple):
    """The weekday field of a cron expression, and the weekdays to exclude from it."""

    field: str
    exclude: list[str]


def every(interval: timedelta) -> str:
    """Return the schedule for an interval, exact to the microsecond."""
    return f"@every {interval.total_seconds():.6f}".rstrip("0").rstrip(".") + "s"


def month_field(text: str) -> str:
    """Return a month field with numbers instead of names. Raises NotImported."""
    for number, name in enumerate(MONTHS, 1):
        text = re.sub(f"{name}[a-z]*", str(number), text.lower())
    return plain_field(text, 1, 12)


def weekday_field(day: str, weekdays: Collection[int]) -> Days:
    """Return what runs on ``day`` of the month, but only on these weekdays (0 = Sunday).

    Everbell, like cron, runs a job if one of two restricted day fields matches. To require both, we
    leave the weekday field open, and exclude the other weekdays.
    """
    on = [name for number, name in enumerate(WEEKDAYS) if number in weekdays]
    off = [name for name in WEEKDAYS if name not in on]
    if not off:
        return Days("*", [])
    # If a day field begins with a star, cron already requires both.
    if day.startswith("*"):
        return Days(",".join(on), [])
    return Days("*", [",".join(off)])


def expand(text: str, low: int, high: int) -> list[int]:
    """Return the values of a cron field; ranges can wrap around, as in ``22-2`` or ``fri-mon``.

    Raises NotImported for an invalid field.
    """
    matching: set[int] = set()
    for part in text.replace(" ", "").lower().split(","):
        span, _, step = part.partition("/")
        first, _, last = span.partition("-")
        if span == "*":
            start = low
            end = high
        else:
            start = _number(first)
            end = _number(last or first)
        values = list(range(start, end + 1))
        if end < start:
            values = [*range(start, high + 1), *range(low, end + 1)]
        matching.update(values[:: int(step or 1)])
    return sorted(matching)


def plain_field(text: str, low: int, high: int) -> str:
    """Return a cron field without ranges that wrap around. Raises NotImported."""
    text = text.replace(" ", "")
    values = expand(text, low, high)
    for part in text.lower().split(","):
        first, _, last = part.partition("/")[0].partition("-")
        if last and _number(last) < _number(first):
            return ",".join(map(str, values))
    return text


def _number(text: str) -> int:
    if text.isdigit():
        return int(text)
    if text[:3] not in WEEKDAYS:
        raise NotImported(f"{text!r} is not valid in a cron field")
    return WEEKDAYS.index(text[:3])
