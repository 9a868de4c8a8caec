"""Converts times between ISO 8601 text and microseconds since the epoch."""

import functools
from datetime import UTC, datetime, timedelta, tzinfo
from typing import overload
from zoneinfo import ZoneInfo

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
TIME_HINT = "such as 2026-03-29T01:00:00Z or tomorrow 09:00"
"""The hint for an invalid time."""


@overload
def iso(at_us: int) -> str: ...


@overload
def iso(at_us: int | None) -> str | None: ...


def iso(at_us: int | None) -> str | None:
    """Return ``2026-03-29T01:00:00Z``; a fraction only if there is one."""
    if at_us is None:
        return None
    seconds, fraction = divmod(at_us, 1_000_000)
    minute, second = divmod(seconds, 60)
    text = f"{_minute_text(minute)}:{second:02d}"
    return f"{text}.{fraction:06d}Z" if fraction else f"{text}Z"


@functools.lru_cache(maxsize=1024)
def _minute_text(minute: int) -> str:
    """Return ``2026-03-29T01:00``. A list has many times in the same minute."""
    return (_EPOCH + timedelta(minutes=minute)).isoformat()[:16]


def iso_in(at_us: int, zone: str) -> str:
    """Return the instant as local time with its offset."""
    instant = _EPOCH + timedelta(microseconds=at_us)
    try:
        return instant.astimezone(zone_or_utc(zone)).isoformat()
    except OverflowError:  # the local time is after the year 9999
        return instant.isoformat()


def typed_time(at_us: int, zone: tzinfo) -> str:
    """Return a local time as people type it: ``2026-03-29 09:00``, with seconds if it has any.

    A time that occurs twice when the clocks go back also has its offset.
    """
    try:
        local = (_EPOCH + timedelta(microseconds=at_us)).astimezone(zone)
    except OverflowError:  # the local time is outside the calendar
        return iso(at_us)
    if local.replace(fold=0).utcoffset() == local.replace(fold=1).utcoffset():
        local = local.replace(tzinfo=None)
    return local.isoformat(" ", "seconds" if local.second else "minutes")


def zone_or_utc(name: str | None) -> ZoneInfo:
    """Return the time zone for showing a job's times; UTC if this machine doesn't have it."""
    return zone_of(name) or ZoneInfo("UTC")


def zone_of(name: str | None) -> ZoneInfo | None:
    """Return a time zone; None if it does not exist, which other checks report."""
    try:
        return ZoneInfo(name) if name else None
    except KeyError, OSError, ValueError:
        return None
