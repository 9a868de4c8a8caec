"""Translates the calendar expressions of systemd (``Mon..Fri 02:00``) into cron expressions."""

import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from itertools import combinations
from typing import NamedTuple

from everbell.compat.both_days import WEEKDAYS, NotImported, weekday_field
from everbell.domain.errors import ScheduleError
from everbell.domain.fields import WEEKDAYS as LONG_WEEKDAYS
from everbell.domain.schedule import parse_schedule

_WORDS = {
    "minutely": "*:*",
    "hourly": "*:0",
    "daily": "0:0",
    "weekly": "Mon",
    "monthly": "*-1",
    "quarterly": "1,4,7,10-1",
    **dict.fromkeys(("semiannually", "semi-annually", "biannually", "bi-annually"), "1,7-1"),
    **dict.fromkeys(("yearly", "annually", "anually"), "1-1"),
}
_MONDAY_FIRST = (*LONG_WEEKDAYS[1:], LONG_WEEKDAYS[0])
_WEEKDAY_NUMBERS = {
    spelling: number for number, name in enumerate(_MONDAY_FIRST) for spelling in (name, name[:3])
}
_PART = re.compile(r"([0-9]{1,9})(?:\.\.([0-9]{1,9}))?(?:/([0-9]{1,9}))?")
_DATE = re.compile(r"(?:([^-~]+)-)?([^-~]+)([-~])([^-~]+)")
_ZONE = re.compile(r"[A-Za-z][\w+/-]*")


class _Field(NamedTuple):
    name: str
    low: int
    high: int

    @property
    def all(self) -> frozenset[int]:
        return frozenset(range(self.low, self.high + 1))


_SECOND = _Field("second", 0, 59)
_MINUTE = _Field("minute", 0, 59)
_HOUR = _Field("hour", 0, 23)
_DAY = _Field("day", 1, 31)
_FROM_END = _Field("day from the end of the month", 1, 28)
_MONTH = _Field("month", 1, 12)
_YEAR = _Field("year", 1970, 2199)
_WEEKDAY = _Field("weekday", 0, 6)


class _Times(NamedTuple):
    """The values that must all match. Day -1 is the last of the month; weekday 0 is Sunday."""

    seconds: frozenset[int]
    minutes: frozenset[int]
    hours: frozenset[int]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]
    years: frozenset[int]


class Translation(NamedTuple):
    """A cron expression, its time zone, and the weekdays to exclude from it."""

    schedule: str
    timezone: str
    exclude: list[str]


def translate(expressions: Iterable[str], zone: str) -> list[Translation]:
    """Return as few schedules as cover the expressions of a timer. Raises NotImported.

    ``zone`` is the time zone of expressions that name none.
    """
    by_zone: dict[str, list[_Times]] = {}
    for text in expressions:
        try:
            times, own_zone = _parse(text)
        except NotImported as error:
            raise NotImported(f"OnCalendar={text[:80]}: {error}") from None
        by_zone.setdefault(own_zone or zone, []).append(times)
    translations = [_cron(times, name) for name, same in by_zone.items() for times in _merged(same)]
    for translation in translations:
        try:
            parse_schedule(translation.schedule, translation.timezone, exclude=translation.exclude)
        except ScheduleError as error:
            raise NotImported(
                f"OnCalendar= as `{translation.schedule[:80]}`: {error.message}"
            ) from None
    return translations


def _parse(text: str) -> tuple[_Times, str]:
    """Return the times of ``[weekdays] [date] [time] [zone]``, and that zone."""
    if epoch := re.fullmatch(r"@([0-9]{1,10})", text):
        at = datetime.fromtimestamp(0, UTC) + timedelta(seconds=int(epoch[1]))
        text = f"{at:%Y-%m-%d %H:%M:%S} UTC"
    words = text.split()
    zone = ""
    if len(words) > 1 and _ZONE.fullmatch(words[-1]):
        zone = words.pop()
        zone = "UTC" if zone.upper() == "UTC" else zone
    if len(words) == 1:
        words = [_WORDS.get(words[0].lower(), words[0])]
    weekdays = _WEEKDAY.all
    if words and words[0][0].isalpha():
        weekdays = _weekdays(words.pop(0))
    clock = ["0", "0"]
    if words and ":" in words[-1]:
        clock = words.pop().split(":")
    date = _DATE.fullmatch(words.pop() if words else "*-*")
    if words or date is None or len(clock) > 3:
        raise NotImported("expected weekdays, YEAR-MONTH-DAY, HOUR:MINUTE:SECOND and a time zone")
    year, month, mark, day = date.groups()
    hour, minute, second = (*clock, "0")[:3]
    second = re.sub(r"(?<=[0-9])\.0+(?![0-9])", "", second)
    if re.search(r"[0-9]\.[0-9]", second):
        raise NotImported("a schedule can't have fractions of a second")
    is_from_end = mark == "~" and day != "*"
    times = _Times(
        seconds=_values(second, _SECOND),
        minutes=_values(minute, _MINUTE),
        hours=_values(hour, _HOUR),
        days=_days_from_end(day) if is_from_end else _values(day, _DAY),
        months=_values(month, _MONTH),
        weekdays=weekdays,
        years=_values(year or "*", _YEAR),
    )
    return times, zone


def _days_from_end(text: str) -> frozenset[int]:
    return frozenset(-number for number in _values(text, _FROM_END))


def _weekdays(text: str) -> frozenset[int]:
    numbers: list[int] = []
    for part in text.lower().removesuffix(",").split(","):
        ends = [_WEEKDAY_NUMBERS.get(name, -1) for name in re.split(r"\.\.|-", part)]
        if len(ends) > 2 or not 0 <= ends[0] <= ends[-1]:
            raise NotImported(f"{part[:20]!r} is not a weekday, or a range within Mon..Sun")
        numbers += range(ends[0], ends[-1] + 1)
    return frozenset((number + 1) % 7 for number in numbers)


def _values(text: str, field: _Field) -> frozenset[int]:
    """Return the values of ``*``, or of a list with ``a``, ``a..b``, ``a/step``, ``a..b/step``."""
    if text == "*":
        return field.all
    values: set[int] = set()
    for part in text.split(","):
        match = _PART.fullmatch(part)
        if match is None:
            raise NotImported(f"{part[:20]!r} is not a valid {field.name}")
        first = int(match[1])
        last = int(match[2] or match[1])
        step = int(match[3] or 1)
        if field is _YEAR:
            first = _full_year(first)
            last = _full_year(last)
        if not (field.low <= first <= last <= field.high and 0 < step <= field.high):
            raise NotImported(f"{part!r} is not a valid {field.name} ({field.low} to {field.high})")
        repeats_until_end = match[3] and not match[2]
        if not repeats_until_end:
            values.update(range(first, last + 1, step))
        elif field is _FROM_END:
            values.update(range(first, 0, -step))
        else:
            values.update(range(first, field.high + 1, step))
    return frozenset(values)


def _full_year(year: int) -> int:
    """Return a year with its century. Two digits mean 1970 to 2069."""
    if year < 70:
        return 2000 + year
    if year < 100:
        return 1900 + year
    return year


def _merged(all_times: Sequence[_Times]) -> list[_Times]:
    """Join times that differ in only one field, such as 06:00 and 18:00."""
    for first, second in combinations(all_times, 2):
        pairs = list(zip(first, second, strict=True))
        differing = [left for left, right in pairs if left != right]
        if len(differing) <= 1:
            both = _Times(*(left | right for left, right in pairs))
            return _merged(
                [both if times is first else times for times in all_times if times is not second]
            )
    return list(all_times)


def _cron(times: _Times, zone: str) -> Translation:
    day, weekday, exclude = _days(times)
    fields = [_text(times.minutes, _MINUTE), _text(times.hours, _HOUR)]
    fields += [day, _text(times.months, _MONTH), weekday]
    if times.years != _YEAR.all:
        fields.append(_text(times.years, _YEAR))
    if times.years != _YEAR.all or times.seconds != {0}:
        fields.insert(0, _text(times.seconds, _SECOND))
    return Translation(" ".join(fields), zone, exclude)


def _days(times: _Times) -> tuple[str, str, list[str]]:
    """Return cron's fields for the day and the weekday, and the weekdays to exclude.

    In systemd, both fields must match, while one is enough for cron. A whole week of days fits into
    the weekday field alone: ``Mon *-*-1..7`` is ``1#1``, and the last seven days give ``1L``. For
    other days, we may have to exclude the unwanted weekdays.
    """
    weeks = {frozenset(range(7 * n - 6, min(7 * n, 31) + 1)): f"#{n}" for n in range(1, 6)}
    weeks[frozenset(range(-7, 0))] = "L"
    week = weeks.get(times.days)
    if week and times.weekdays != _WEEKDAY.all:
        return "*", ",".join(f"{weekday}{week}" for weekday in sorted(times.weekdays)), []
    counted = frozenset(number for number in times.days if number > 0)
    parts = [_text(counted, _DAY)] if counted else []
    if counted != _DAY.all:
        parts += [
            "L" if number == -1 else f"L{number + 1}" for number in sorted(times.days - counted)
        ]
    day = ",".join(parts)
    weekdays = weekday_field(day, times.weekdays)
    if weekdays.field == "*":
        return day, "*", weekdays.exclude
    ranges = ["-".join(WEEKDAYS[number] for number in run) for run in _runs(times.weekdays)]
    return day, ",".join(ranges), []


def _text(values: frozenset[int], field: _Field) -> str:
    """Return a cron field.

    Only seconds, minutes and hours get ``*/n``. In a day field, a leading star would also change
    how cron combines the day with the weekday.
    """
    if values == field.all:
        return "*"
    ordered = sorted(values)
    first, *rest = ordered
    step = rest[0] - first if len(rest) > 2 else 1
    if step > 1 and ordered == list(range(first, ordered[-1] + 1, step)):
        is_all = first == 0 and ordered[-1] + step > field.high
        return f"*/{step}" if is_all else f"{first}-{ordered[-1]}/{step}"
    return ",".join("-".join(map(str, run)) for run in _runs(values))


def _runs(values: frozenset[int]) -> Iterator[tuple[int, ...]]:
    """Yield the first and last of each run of consecutive values, or a single value."""
    firsts = sorted(value for value in values if value - 1 not in values)
    lasts = sorted(value for value in values if value + 1 not in values)
    for first, last in zip(firsts, lasts, strict=True):
        yield (first,) if first == last else (first, last)
