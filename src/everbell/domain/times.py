"""Parses and formats durations and times for the command line, files and requests."""

import math
import re
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import Decimal

lazy from everbell.domain.amounts import span

US = 1_000_000
"""Microseconds in a second. All times in Everbell are whole microseconds since the epoch."""
MINUTE_US = 60 * US
HOUR_US = 60 * MINUTE_US
DAY_US = 24 * HOUR_US
MAX_LENGTH = 60
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_US = timedelta(microseconds=1)
_FIRST_US = (datetime.min.replace(tzinfo=UTC) - _EPOCH) // _US
_LAST_US = (datetime.max.replace(tzinfo=UTC) - _EPOCH) // _US
"""Only times in the years 1 to 9999 can be shown."""
_TOO_FAR = "is too far from now"
_UNITS_S = {
    **dict.fromkeys(("ms", "millisecond", "milliseconds"), 0.001),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1.0),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600.0),
    **dict.fromkeys(("d", "day", "days"), 86_400.0),
    **dict.fromkeys(("w", "week", "weeks"), 604_800.0),
}
_SHORT = (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1))
_PART = re.compile(r"(\d+(?:\.\d+)?)\s*([a-z]+)(?:\s*,\s*|\s+and\s+|\s*)")
_DAYS = {"yesterday": -1, "today": 0, "tomorrow": 1}
_WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_WEEKDAY = {name[:length]: n for n, name in enumerate(_WEEKDAYS) for length in (3, None)}
_DAY = re.compile(rf"({'|'.join([*_DAYS, *_WEEKDAY])})(?:\s+(?:at\s+)?(\S+(?: [ap]m)?))?")
_FROM_NOW = re.compile(r"now\s*([+-])\s*+(.+)")
# A time of day. Groups 1 to 3 are the hour, minute and second of `18:30:15`. Groups 4 to 6 are the
# hour, the minute and the `a` or `p` of `6:30 pm`.
_CLOCK = re.compile(
    r"([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d))?|(0?[1-9]|1[0-2])(?::([0-5]\d))? ?([ap])m"
    r"|noon"
)
_NO_ZONE = "has no zone: end it with Z, or an offset such as +02:00"


def iso(at_us: int) -> str:
    """Return microseconds since the epoch as ISO 8601 in UTC, with ``Z``."""
    return (_EPOCH + timedelta(microseconds=at_us)).replace(tzinfo=None).isoformat() + "Z"


def parse_duration(value: str | float) -> float:
    """Parse ``30s``, ``5m``, ``1h30m`` or ``5 minutes`` into seconds; a plain number is in seconds.

    Raises ValueError with the reason.
    """
    text = str(value).strip().lower()
    invalid = ValueError("is not a duration, such as 30s, 5m, 1h30m or 5 minutes")
    if isinstance(value, bool) or not text or len(text) > MAX_LENGTH:
        raise invalid
    if re.fullmatch(r"\d+(\.\d+)?", text):
        return float(text)
    if isinstance(value, int | float):
        if not math.isfinite(value):
            raise invalid
        return float(value)
    seconds = 0.0
    end = 0
    while end < len(text):
        match = _PART.match(text, end)
        if match is None or match[2] not in _UNITS_S:
            raise invalid
        seconds += float(match[1]) * _UNITS_S[match[2]]
        end = match.end()
    return seconds


def duration_text(seconds: float, *, days: bool = True) -> str:
    """Return a readable duration: 5400 is ``1h30m``.

    Without ``days``, it is in Go's format, as in schedules: a day is ``24h``.
    """
    if seconds != int(seconds):
        # Later digits are errors of arithmetic: `16.1d` is 1391040.0000000002 seconds.
        seconds = round(float(f"{seconds:.15g}"), 9)
    if seconds < 1 or seconds != int(seconds):
        # No parser of durations reads an exponent, which `str` writes for small numbers.
        return f"{Decimal(str(seconds)).normalize():f}s"
    left = int(seconds)
    parts = ""
    units = _SHORT if days else _SHORT[1:]
    for unit, size in units:
        if left >= size:
            parts += f"{left // size}{unit}"
            left %= size
    return parts


def rough_duration(seconds: float) -> str:
    """Return a duration in its two largest units."""
    whole_s = round(abs(seconds))
    return span(whole_s) if whole_s else "0 s"


def time_text(at_us: int) -> str:
    """Format a time (us) in UTC, in whole seconds: ``2026-03-29T01:00:00Z``."""
    return f"{datetime.fromtimestamp(at_us // US, UTC):%Y-%m-%dT%H:%M:%SZ}"


def local_text(at_us: int, zone: tzinfo) -> str:
    """Format a time (us) for people: ``2026-03-29 03:00:00 CEST``."""
    return f"{datetime.fromtimestamp(at_us // US, zone):%Y-%m-%d %H:%M:%S %Z}"


def parse_time(
    text: str,
    now_us: int | None,
    zone: tzinfo | None = None,
    *,
    past: bool = False,
    is_end: bool = False,
) -> int:
    """Return microseconds since the epoch.

    Args:
        text: ISO 8601, ``2h ago``, ``in 2h``, ``now + 2h`` or ``2h``, ``tomorrow 09:00``,
            ``friday 18:00``, ``18:00``, ``noon``, ``now``.
        now_us: the start of relative times; None = they are refused.
        zone: for times without a zone; None = they are refused, and a date alone is midnight UTC.
        past: ``18:00`` or ``friday`` is the last one, not the next, and ``2h`` is ``2h ago``.
        is_end: a day without a time, such as ``2026-03-29`` or ``friday``, is its last microsecond.

    Raises:
        ValueError: the reason, to be put after the text or the name of its field.
    """
    text = text.strip()
    try:
        if is_end and is_whole_day(text):
            at_us = _day_end_us(text, now_us, zone, past=past)
        else:
            at_us = _moment_us(text, now_us, zone, past=past)
    except OverflowError:  # such as `friday`, counted from the calendar's last day
        raise ValueError(_TOO_FAR) from None
    # People write 9999-12-31 for "never" and 0001-01-01 for "always". Their zone can move such a
    # time some hours past the calendar's ends.
    if not _FIRST_US - DAY_US < at_us < _LAST_US + DAY_US:
        raise ValueError(_TOO_FAR)
    return min(max(at_us, _FIRST_US), _LAST_US)


def _moment_us(text: str, now_us: int | None, zone: tzinfo | None, *, past: bool) -> int:
    # With a zone, the example has none: a time in UTC can be on another day there.
    examples = "2026-03-29T01:00:00Z" if zone is None else "2026-03-29, 2026-03-29T09:00"
    if now_us is not None:
        examples += ", 2h ago or yesterday 18:00" if past else ", in 2h or tomorrow 09:00"
    invalid = ValueError(f"is not a time, such as {examples}")
    if len(text) > MAX_LENGTH:
        raise invalid
    relative = _relative(text.lower(), now_us, zone, past=past)
    if relative is not None:
        return relative
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        raise invalid from None
    if at.tzinfo is None:
        if zone is None and len(text) > len("YYYY-MM-DD"):
            raise ValueError(_NO_ZONE)
        at = at.replace(tzinfo=zone or UTC)
    return (at - _EPOCH) // _US


def parse_job_end(text: str, now_us: int | None, zone: tzinfo | None) -> int:
    """Return a job's end (us). A day without a time ends at 23:59:59. Raises ValueError."""
    end_us = parse_time(text, now_us, zone, is_end=True)
    return end_us - end_us % US if is_whole_day(text) else end_us


def is_whole_day(text: str) -> bool:
    """Return whether a time is a day without a time of day, such as ``2026-03-29`` or ``today``."""
    text = text.strip().lower()
    return text in _DAYS or text in _WEEKDAY or _date(text) is not None


def _date(text: str) -> date | None:
    try:
        return date.fromisoformat(text.upper())
    except ValueError:
        return None


def _day_end_us(text: str, now_us: int | None, zone: tzinfo | None, *, past: bool) -> int:
    day = _date(text)
    if day is None:
        # On a Friday, `friday` is today in both directions: that day has begun, but not ended.
        at_us = parse_time(text if past else f"{text} 23:59:59", now_us, zone, past=past)
        day = (_EPOCH + timedelta(microseconds=at_us)).astimezone(zone).date()
    # Where the clocks go back at midnight, the day ends with its repeated hour.
    end = datetime.combine(day, time.max.replace(fold=1), zone or UTC)
    return (end - _EPOCH) // _US


def parse_past_end(text: str, now_us: int, zone: tzinfo | None) -> int:
    """Return the end (us) of a period that can't reach the future. Today ends now.

    Raises ValueError.
    """
    end_us = parse_time(text, now_us, zone, past=True, is_end=True)
    has_begun = parse_time(text, now_us, zone, past=True) <= now_us
    return min(end_us, now_us) if has_begun else end_us


def parse_period_end(text: str, now_us: int, zone: tzinfo, start: str = "") -> int:
    """Return the end (us) of a period that looks back. ``start``: its start as typed; "" = none.

    A day without a time is included. The end is normally read as a past time, so ``friday`` is last
    Friday. There are two exceptions:

    - A time of day, such as ``23:59``, is today's, unless the start is a time of day too.
    - If the last such weekday or time was before the start, the end is the next one. On a
      Wednesday, ``monday`` to ``friday`` ends on the coming Friday.

    Raises ValueError.
    """
    last_us = parse_time(text, now_us, zone, past=True, is_end=True)
    if not is_recurring(text):
        return last_us
    # Two times of day belong together: in the morning, 22:00 to 23:00 is an hour of last night.
    if is_time_of_day(text) and not is_time_of_day(start):
        return parse_time(f"today {text.strip()}", now_us, zone)
    if start and last_us < parse_time(start, now_us, zone, past=True):
        return parse_time(text, now_us, zone, is_end=True)
    return last_us


def counts_from_now(text: str) -> bool:
    """Return whether a time is only a distance from now, as ``5m``, ``in 2h`` and ``now`` are."""
    text = text.strip().lower()
    return len(text) <= MAX_LENGTH and (text == "now" or _span_us(text) is not None)


def is_time_of_day(text: str) -> bool:
    """Return whether a time names no day, as ``04:00`` and ``noon`` do."""
    return _CLOCK.fullmatch(text.strip().lower()) is not None


def is_recurring(text: str) -> bool:
    """Return whether a time comes each day or each week, as ``04:00`` and ``friday`` do."""
    text = text.strip().lower()
    day = _DAY.fullmatch(text)
    return day[1] in _WEEKDAY if day else is_time_of_day(text)


def counts_from_start(text: str) -> bool:
    """Return whether the end of a planned period counts from its start, instead of from now.

    ``2h``, ``04:00`` and ``monday`` do; ``in 2h`` and ``tomorrow 04:00`` don't.
    """
    text = text.strip().lower()
    if len(text) > MAX_LENGTH or text.startswith(("in ", "now")):
        return False
    return is_recurring(text) or _span_us(text) is not None


def _relative(text: str, now_us: int | None, zone: tzinfo | None, *, past: bool) -> int | None:
    """Return a relative time; None if the text isn't one."""
    day = _DAY.fullmatch(text)
    clock = _CLOCK.fullmatch(text)
    span_us = _span_us(text)
    if day is None and clock is None and span_us is None and text != "now":
        return None
    if now_us is None:
        raise ValueError("counts from now: give a date and a time, such as 2026-03-29T01:00:00Z")
    if text == "now":
        return now_us
    if span_us is not None:
        if past and not text.startswith(("in ", "now")):
            return now_us - abs(span_us)
        return now_us + span_us
    if zone is None:
        raise ValueError(_NO_ZONE)
    today = (_EPOCH + timedelta(microseconds=now_us)).astimezone(zone).date()
    if day is None:
        first = today
        step_days = 1
        clock_text = text
    elif day[1] in _DAYS:
        return _at_clock(today + timedelta(days=_DAYS[day[1]]), day[2] or "00:00", zone)
    else:
        ahead = (_WEEKDAY[day[1]] - today.weekday()) % 7
        first = today + timedelta(days=ahead)
        step_days = 7
        clock_text = day[2] or "00:00"
    at_us = _at_clock(first, clock_text, zone)
    if past and at_us > now_us:
        return _at_clock(first - timedelta(days=step_days), clock_text, zone)
    if not past and at_us < now_us:
        return _at_clock(first + timedelta(days=step_days), clock_text, zone)
    return at_us


def _span_us(text: str) -> int | None:
    """Return the distance from now of a text such as ``2h ago``; None for any other text."""
    sign = -1 if text.endswith(" ago") else 1
    distance = text.removesuffix(" ago").removeprefix("in ").strip()
    if signed := _FROM_NOW.fullmatch(text):
        sign = -1 if signed[1] == "-" else 1
        distance = signed[2]
    if not distance or distance[-1].isdigit():
        return None  # a number alone could be anything
    try:
        return sign * round(parse_duration(distance) * US)
    except ValueError:
        return None


def _at_clock(day: date, clock: str, zone: tzinfo) -> int:
    match = _CLOCK.fullmatch("12:00" if clock == "noon" else clock)
    if match is None:
        raise ValueError(f"has no time of day that can be read: `{clock[:20]}`")
    hour, minute, second = (int(part or 0) for part in match.groups()[:3])
    if half := match[6]:  # the 12-hour form, whose hour and minute are groups 4 and 5
        hour = int(match[4]) % 12
        if half == "p":
            hour += 12
        minute = int(match[5] or 0)
    return (datetime.combine(day, time(hour, minute, second), zone) - _EPOCH) // _US
