"""Parses durations in Go's syntax, and times of day in 24-hour and 12-hour form."""

import re
from fractions import Fraction

from everbell.domain.schedule.base import DAY_S
from everbell.domain.schedule.options import Options
from everbell.domain.times import duration_text, parse_duration

# In microseconds. Both micro signs are accepted: U+00B5 and the Greek letter U+03BC.
_UNITS: dict[str, Fraction] = {
    "ns": Fraction(1, 1000),
    "us": Fraction(1),
    "\u00b5s": Fraction(1),
    "\u03bcs": Fraction(1),
    "ms": Fraction(1000),
    "s": Fraction(1_000_000),
    "m": Fraction(60_000_000),
    "h": Fraction(3_600_000_000),
}
_DAYS_AND_WEEKS = re.compile(r"(?:[0-9]++\s*+[dw][a-z]*+\s*+)++", re.IGNORECASE)
_TERM = re.compile(r"([0-9]*)(?:\.([0-9]*))?([^0-9.\s]*)")
_HINT = "write a duration such as 1h30m, 90s or 1.5h; units: h, m, s, ms, us, ns"
_CLOCK = re.compile(r"([0-9]{1,2})(?::([0-9]{2})(?::([0-9]{2}))?)?(?:\s*(am|pm))?", re.IGNORECASE)


def interval_schedule(duration: str) -> str:
    """Return the schedule for a typed duration, such as ``15 minutes``. Raises ValueError.

    Days and weeks stay days, so that the job keeps its local time. ``24h`` is elapsed time.
    """
    seconds = parse_duration(duration)
    if seconds and _DAYS_AND_WEEKS.fullmatch(duration.strip()):
        days = int(seconds) // DAY_S
        return "every day" if days == 1 else f"every {days} days"
    return f"@every {duration_text(seconds, days=False)}"


def parse_go_duration(options: Options, text: str, at: int) -> int:
    """Return the microseconds of a Go duration (time.ParseDuration), rounded down.

    Raises:
        ScheduleError: the first part that can't be parsed.
    """
    index = 1 if text[:1] in {"+", "-"} else 0
    if text[index:] == "0":
        return 0
    total = Fraction(0)
    start = index
    while index < len(text):
        match = _TERM.match(text, index)
        assert match is not None
        total += _term(options, match, at)
        index = match.end()
    if index == start:
        options.fail(at, "the duration is empty", _HINT)
    return int(-total if text[0] == "-" else total)


def _term(options: Options, match: re.Match[str], at: int) -> Fraction:
    whole = match[1]
    decimals = match[2] or ""
    unit = match[3]
    position = at + match.start()
    if not whole and not decimals:
        rest = match.string[match.start() :][:20]
        options.fail(position, f"expected a number, not {rest!r}", _HINT)
    if len(whole) > 19 or len(decimals) > 30:
        options.fail(position, "the number is too large", _HINT)
    if not unit:
        options.fail(at + match.start(3), "a unit is missing", _HINT)
    size = _UNITS.get(unit)
    if size is None:
        hint = _HINT
        if unit in {"d", "day", "days"}:
            hours = float(f"{whole or 0}.{decimals}") * 24
            hint = f"there is no unit for days: write {hours:.12g}h for {match[0]}"
        options.fail(at + match.start(3), f"unknown unit {unit[:20]!r}", hint)
    fraction = Fraction(int(decimals or "0"), 10 ** len(decimals))
    return (int(whole or "0") + fraction) * size


def parse_clock(options: Options, text: str, at: int, *, halves: bool = True) -> int:
    """Return the second of the day for ``22:00``, ``14:30:15``, ``10:00PM`` or ``10 pm``.

    Raises:
        ScheduleError: it is not a time of day.
    """
    match = _CLOCK.fullmatch(text)
    half = match[4].lower() if match and match[4] else ""
    if match is None or (not match[2] and not half) or (half and not halves):
        hint = "write HH:MM or HH:MM:SS" + (", or 10:00PM" if halves else "")
        options.fail(at, f"can't read {text[:20]!r} as a time of day", hint)
    hour = int(match[1])
    minute = int(match[2] or 0)
    second = int(match[3] or 0)
    is_valid_hour = 1 <= hour <= 12 if half else hour <= 23
    if minute > 59 or second > 59 or not is_valid_hour:
        hint = "12-hour times run from 12:00AM to 11:59PM" if half else "use 00:00 to 23:59:59"
        options.fail(at, f"there is no time {text[:20]!r}", hint)
    if half:
        hour %= 12
    if half == "pm":
        hour += 12
    return hour * 3600 + minute * 60 + second
