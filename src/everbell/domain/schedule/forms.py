"""Parses schedules that aren't cron: intervals, times of day, periods, weekdays, single times.

``rest`` is the text after the form's first word. ``at`` is not a time, but the position of that
text in the whole schedule, for error messages.
"""

import re
from collections.abc import Callable
from datetime import UTC, datetime

from everbell.domain.advice.typos import corrected
from everbell.domain.fields import WEEKDAYS
from everbell.domain.schedule.base import DAY_S, MAX_US, MIN_S, Schedule, to_us
from everbell.domain.schedule.clock_times import ListTimes
from everbell.domain.schedule.days import ALL_DAYS, ALL_WEEKDAYS, DayRule, DayTable
from everbell.domain.schedule.durations import parse_clock, parse_go_duration
from everbell.domain.schedule.fields import WEEKDAY
from everbell.domain.schedule.intervals import AtSchedule, EverySchedule
from everbell.domain.schedule.options import Options
from everbell.domain.schedule.wall import WallSchedule
from everbell.domain.schedule.words import clock_words, join_words
from everbell.domain.times import US

UNITS = {
    "second": 1,
    "sec": 1,
    "minute": 60,
    "min": 60,
    "hour": 3600,
    "day": DAY_S,
    "week": 7 * DAY_S,
}
_EVERY_HINT = "write every 10 seconds, every 5 minutes, every 2 hours, every 3 days or every minute"
_MONTHS_HINT = "write monthly, yearly, or every 3 months on the 1st at 00:00, with a start"
# The maximum of Go's time.Duration: 292 years.
_LONGEST_US = ((1 << 63) - 1) // 1000
_INTERVAL = re.compile(r"([0-9]{1,4}):([0-9]{2})(?::([0-9]{2}))?")
# Words with commas between them, such as `mon, fri`; extra commas and spaces are allowed. Each
# character can match in only one way; a plainer pattern would try every way to divide the list.
_DAY_LIST = r"\S(?:[^\s,]|,[,\s]*+[^\s,]|\s++,\s*+\S)*?(?:,(?:[,\s]*,)?)?"
_DAYS_AND_TIME = re.compile(rf"({_DAY_LIST})(?:\s++at\s++(.+))?", re.IGNORECASE)


def parse_every(options: Options, rest: str, at: int) -> Schedule:
    """``@every <Go duration>``."""
    if not rest:
        options.fail(max(at - 1, 0), "@every has no duration", "write @every 1h30m")
    return interval(options, parse_go_duration(options, rest, at), at)


def interval(options: Options, us: int, at: int) -> EverySchedule:
    """Return an interval of ``us`` microseconds. Raises ScheduleError if it is out of range."""
    if us <= 0:
        options.fail(at, "the interval is not positive", "give at least 1 second, such as 1s")
    if us < US and not options.sub_second:
        options.fail(
            at,
            "the interval is below 1 second",
            "give at least 1s",
        )
    if us > _LONGEST_US:
        options.fail(at, "the interval is longer than 292 years", "give a shorter one")
    return EverySchedule(options.identity, us, options.anchor_us)


def _every_words(options: Options, word: str, rest: str, at: int) -> Schedule:
    """``every 10 seconds``, ``every minute``, ``every 1h30m``, ``every monday at 10:00``."""
    words = rest.lower().split()
    if len(words) == 1 and words[0] in UNITS:
        return interval(options, UNITS[words[0]] * US, at)
    if words and words[0].removesuffix(",").split(",")[0] in WEEKDAY.names:
        return _weekday(options, word, rest, at)
    if len(words) == 1 and re.match(r"[0-9.]", words[0]):
        return interval(options, parse_go_duration(options, rest, at), at)
    if len(words) != 2:
        options.fail(at, "can't read what follows 'every'", _EVERY_HINT)
    number, unit = words
    if not re.fullmatch(r"[0-9]{1,12}", number):
        options.fail(at, f"{number[:20]!r} is not a whole number", _EVERY_HINT)
    size = UNITS.get(unit) or UNITS.get(unit.removesuffix("s"))
    if size is None:
        meant = corrected(f"{unit.removesuffix('s')}s", [f"{name}s" for name in (*UNITS, "month")])
        hint = f"did you mean {meant}?" if meant else _EVERY_HINT
        if meant == "months":
            hint = _MONTHS_HINT
        options.fail(at + rest.lower().rindex(unit), f"unknown unit {unit[:20]!r}", hint)
    return interval(options, int(number) * size * US, at)


def _interval_text(options: Options, _word: str, rest: str, at: int) -> Schedule:
    """``interval 05:30`` is MM:SS, ``interval 01:05:30`` is HH:MM:SS."""
    match = _INTERVAL.fullmatch(rest)
    parts = [int(part) for part in match.groups() if part] if match else []
    if not parts or any(part > 59 for part in parts[1:]):
        options.fail(
            at,
            f"can't read the interval {rest[:20]!r}",
            "write MM:SS such as 05:30, or HH:MM:SS such as 01:00:00",
        )
    seconds = 0
    for part in parts:
        seconds = seconds * 60 + part
    return interval(options, seconds * US, at)


def _clock_schedule(
    options: Options, rule: DayRule, times: tuple[int, ...], words: str
) -> WallSchedule:
    """Return a schedule with fixed local times on the days of a rule."""
    return WallSchedule(
        options.identity,
        options.zone,
        DayTable(rule),
        ListTimes(times),
        gap=options.gap,
        overlap=options.overlap,
        words=lambda: words,
    )


def _times(options: Options, _word: str, rest: str, at: int) -> Schedule:
    """``times 02:00,14:30:15``: every day at each of these times."""
    seconds = set()
    position = at
    for part in rest.split(","):
        shift = len(part) - len(part.lstrip())
        if not part.strip():
            hint = "write times 02:00,14:30:15, without empty items"
            options.fail(position, "a time is missing", hint)
        # `halves=False` refuses am and pm.
        seconds.add(parse_clock(options, part.strip(), position + shift, halves=False))
        position += len(part) + 1
    times = tuple(sorted(seconds))
    shown = [clock_words(time) for time in times]
    return _clock_schedule(options, DayRule(), times, f"every day at {join_words(shown)}")


def _period(options: Options, word: str, rest: str, at: int) -> Schedule:
    """``daily``, ``weekly``, ``monthly``: the start of each, or ``daily at 02:00``."""
    match = re.fullmatch(r"at\s++(.+)", rest, re.IGNORECASE)
    if rest and match is None:
        options.fail(at, f"can't read what follows {word!r}", f"write {word}, or {word} at 02:00")
    time = parse_clock(options, match[1], at + match.start(1)) if match else 0
    days = ALL_DAYS
    weekdays = ALL_WEEKDAYS
    day_words = "every day"
    if word == "weekly":
        weekdays = 1 << options.week_start
        day_words = f"every {WEEKDAYS[options.week_start].capitalize()}"
    if word == "monthly":
        days = 1 << 1
        day_words = "the 1st of every month"
    rule = DayRule(days=days, weekdays=weekdays)
    return _clock_schedule(options, rule, (time,), f"{day_words} at {clock_words(time)}")


def _weekday(options: Options, _word: str, rest: str, at: int) -> Schedule:
    """``monday at 10:00PM``, ``on monday,friday at 22:00``."""
    match = _DAYS_AND_TIME.fullmatch(rest)
    if match is None:
        without_at = re.fullmatch(r"([A-Za-z,]{3,60}) (\d[\w:]{0,10})", rest)
        example = " at ".join(without_at.groups()) if without_at else "monday at 10:00PM"
        options.fail(at, "can't read this as a weekday and a time", f"write {example}")
    mask = 0
    for part in re.finditer(r"[^\s,]+", match[1]):
        value = WEEKDAY.names.get(part[0].lower())
        if value is None:
            meant = corrected(part[0].lower(), WEEKDAYS)
            hint = f"did you mean {meant}?" if meant else "write monday at 10:00PM"
            options.fail(at + part.start(), f"unknown weekday {part[0][:20]!r}", hint)
        mask |= 1 << value
    if match[2] is None:
        options.fail(at + len(rest), "the time is missing", f"write {match[1]} at 10:00PM")
    time = parse_clock(options, match[2].strip(), at + match.start(2))
    from_monday = (1, 2, 3, 4, 5, 6, 0)
    names = [WEEKDAYS[day].capitalize() for day in from_monday if mask >> day & 1]
    words = f"every {join_words(names)} at {clock_words(time)}"
    return _clock_schedule(options, DayRule(weekdays=mask), (time,), words)


def parse_at(options: Options, rest: str, at: int) -> Schedule:
    """``@at <ISO 8601>``: once; a local time without offset is read in the schedule's zone."""
    hint = "write @at 2026-10-25T02:30:00Z, or a local time without offset"
    if not rest:
        options.fail(max(at - 1, 0), "@at has no time", hint)
    try:
        if not rest.isascii():
            raise ValueError(rest)
        instant = datetime.fromisoformat(rest)
    except ValueError:
        options.fail(at, f"can't read {rest[:40]!r} as an ISO 8601 time", hint)
    if instant.tzinfo is not None:
        instants_us: tuple[int, ...] = (to_us(instant),)
    else:
        instants_us = _local_instants(options, to_us(instant.replace(tzinfo=UTC)), at)
    if not instants_us or not all(MIN_S * US <= at_us < MAX_US for at_us in instants_us):
        options.fail(at, "the time is outside the years 1900 to 9999", hint)
    return AtSchedule(options.identity, instants_us)


def _local_instants(options: Options, local_us: int, at: int) -> tuple[int, ...]:
    """Return the points in time at which a local time runs.

    For a time that occurs twice, ``options.overlap`` chooses one or both. A time that a clock
    change skips runs right after the change if ``options.gap`` is set, and otherwise raises
    ScheduleError.
    """
    seconds, gap_end = options.zone.instants(local_us // US)
    instants_us = [at_s * US + local_us % US for at_s in seconds]
    if len(instants_us) > 1 and options.overlap != "both":
        return (instants_us[0] if options.overlap == "first" else instants_us[-1],)
    if not instants_us and gap_end is not None:
        if options.gap:
            return (gap_end * US,)
        options.fail(
            at,
            f"this local time does not exist in {options.zone.name}: clocks go forward",
            "give an offset such as 2026-03-29T02:30:00+01:00, or dst gap run_after",
        )
    return tuple(instants_us)


Form = Callable[[Options, str, str, int], Schedule]
FORMS: dict[str, Form] = {
    "every": _every_words,
    "interval": _interval_text,
    "times": _times,
    "daily": _period,
    "weekly": _period,
    "monthly": _period,
    "on": _weekday,
}
