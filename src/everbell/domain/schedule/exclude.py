"""Exclusion calendars: dates and time windows in which a schedule has no slots.

An entry applies to local time in the schedule's time zone: a date, a weekday or a time of day. So a
repeated hour is excluded both times, and a time that a clock change skips excludes nothing. Only
times with an offset, and the two ends of ``from..to``, are exact points in time.
"""

import re
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from datetime import UTC, date, datetime, timedelta
from typing import NoReturn

from everbell.domain.advice.typos import corrected
from everbell.domain.errors import ScheduleError
from everbell.domain.fields import MAX_EXCLUSIONS, WEEKDAYS
from everbell.domain.hint_codes import not_on_pages, with_hint
from everbell.domain.messages import Do, Message, Text
from everbell.domain.schedule.base import DAY_S, EPOCH_ORDINAL, MAX_S, to_us
from everbell.domain.schedule.days import month_length
from everbell.domain.schedule.fields import WEEKDAY
from everbell.domain.schedule.zones import Zone
from everbell.domain.times import US

MAX_ENTRY = 100
WEEK_S = 7 * DAY_S
# Any leap year. Days of the year are counted as in this year, to include 29 February.
_LEAP = 2000
_LEAP_DAYS = 366
_WEEKEND = [5, 6]  # counted from Monday
_HINT = (
    "write a date 2026-12-25, every year --12-25, a range 2026-12-24..2027-01-06, weekdays "
    "sat,sun, a window 22:00-06:00 or sat,sun 22:00-06:00, or two times "
    "2026-12-24T18:00..2026-12-26T06:00"
)
_LIST_HINT = with_hint(
    "give each date its own entry",
    not_on_pages(
        "on the command line, repeat the option:"
        " --exclude DATE --exclude DATE, or read a calendar: --exclude @FILE.ics"
    ),
)
_DATE = r"(?:[0-9]{4}|-)-[0-9]{2}-[0-9]{2}"  # 2026-12-25 or --12-25
_LISTED_DATE = re.compile(rf"{_DATE} *[,;]|[,;] *{_DATE}|{_DATE} +{_DATE}")
_CLOCK = re.compile(r"([0-9]{1,2}):([0-9]{2})(?::([0-9]{2}))?")
_WINDOW = re.compile(r"(?:([A-Za-z,\s-]*[A-Za-z,])\s*)?(?:([0-9:]+)\s*-\s*([0-9:]+))?")
_DAY = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_YEARLY = re.compile(r"--([0-9]{2})-([0-9]{2})")

Stretch = tuple[int, int]
"""A start and an end, which isn't included."""


class ExclusionError(ScheduleError):
    """An invalid entry of an exclusion calendar; ``index`` is its position."""

    def __init__(self, message: str, *, text: str, position: int, hint: Text, index: int) -> None:
        super().__init__(message, text=text, position=position, hint=hint)
        self.index = index


class Calendar:
    """All exclusions of one schedule, merged; each kind is a sorted list of ``[start, end)``."""

    __slots__ = (
        "_days", "_instants", "_local_instants", "_segment", "_week", "_weekend", "_year", "_zone",
        "entries", "warnings",
    )  # fmt: skip

    def __init__(self, entries: Sequence[str], zone: Zone) -> None:
        """Parse the entries.

        Raises:
            ExclusionError: an entry is invalid, or everything is excluded.
        """
        if len(entries) > MAX_EXCLUSIONS:
            raise ExclusionError(
                f"{len(entries)} exclusions are too many",
                text=entries[MAX_EXCLUSIONS][:MAX_ENTRY],
                position=0,
                hint=f"at most {MAX_EXCLUSIONS}; use ranges such as --12-24..--12-31",
                index=MAX_EXCLUSIONS,
            )
        self.entries = tuple(entries)
        self._zone = zone
        readers = [_Entry(text, index, zone) for index, text in enumerate(entries)]
        self.warnings = tuple(reader.warning for reader in readers if reader.warning)
        # Each list has the unit of the list with the same name in `_Entry`.
        self._week = _merged(stretch for reader in readers for stretch in reader.week)
        self._year = _merged(stretch for reader in readers for stretch in reader.year)
        self._days = _merged(stretch for reader in readers for stretch in reader.days)
        self._instants = _merged(stretch for reader in readers for stretch in reader.instants)
        if self._week == [(0, WEEK_S)] or self._year == [(0, _LEAP_DAYS)]:
            readers[-1].fail(0, "nothing is left: these exclusions cover all time", _HINT)
        self._segment = zone.segment(0)  # caches the last period with one offset to UTC
        # `_instants` in local seconds.
        self._local_instants = _merged(
            (self._local_s(start), self._local_s(end)) for start, end in self._instants
        )
        whole_weekdays = [weekday for weekday in range(7) if self._covers_weekday(weekday)]
        self._weekend = whole_weekdays or _WEEKEND

    def _covers_weekday(self, weekday: int) -> bool:
        stretch = _find(self._week, weekday * DAY_S)
        if stretch is None:
            return False
        _, end = stretch
        return end >= (weekday + 1) * DAY_S

    def is_day_off(self, day: int) -> bool:
        """Return whether a day since the epoch is on a weekend, or excluded completely.

        Whole weekdays among the entries replace Saturday and Sunday.
        """
        weekday = (day + 3) % 7  # counted from Monday; the epoch was a Thursday
        return weekday in self._weekend or self.covers_day(day)

    def covers_day(self, day: int) -> bool:
        """Return whether the entries together exclude all of a local day since the epoch."""
        local = day * DAY_S
        # Stop before the year 9999: a yearly entry can end in the next year, which `date` lacks.
        while local < min((day + 1) * DAY_S, MAX_S - 366 * DAY_S):
            stretch = self._local(local) or _find(self._local_instants, local)
            if stretch is None:
                return False
            _, local = stretch
        return local > day * DAY_S  # False for a day beyond that limit

    def entry_at(self, at_us: int) -> str:
        """Return the first entry that excludes a point in time; "" = none does."""
        if self.around(at_us) is None:
            return ""
        excluding = (entry for entry in self.entries if Calendar([entry], self._zone).around(at_us))
        return next(excluding, "").strip()

    def _local_s(self, at_us: int) -> int:
        return at_us // US + self._zone.offset(at_us // US)

    def around(self, at_us: int) -> Stretch | None:
        """Return the excluded period ``[start, end)`` (us) around a time; None = not excluded.

        It may be a part of a longer one, so check again at its end.
        """
        inside = _find(self._instants, at_us)
        if inside is not None:
            return inside
        at_s = at_us // US
        segment = self._segment
        if segment is None or not segment.start <= at_s < segment.end:
            segment = self._segment = self._zone.segment(at_s)
            if segment is None:
                return None
        stretch = self._local(at_s + segment.offset)
        if stretch is None:
            return None
        local_start, local_end = stretch
        start_s = max(local_start - segment.offset, segment.start)
        end_s = min(local_end - segment.offset, segment.end)
        return start_s * US, end_s * US

    def _local(self, local: int) -> Stretch | None:
        """Return the excluded time around a local second (as if UTC)."""
        day = local // DAY_S
        days = _find(self._days, day)
        if days is not None:
            first_day, end_day = days
            return first_day * DAY_S, end_day * DAY_S
        dates = self._in_year(day) if self._year else None
        if dates is not None:
            return dates
        if not self._week:
            return None
        # The epoch was a Thursday; weeks are counted from Monday here.
        since_monday = (local + 3 * DAY_S) % WEEK_S
        in_week = _find(self._week, since_monday)
        if in_week is None:
            return None
        monday = local - since_monday
        start, end = in_week
        return monday + start, monday + end

    def _in_year(self, day: int) -> Stretch | None:
        at = date.fromordinal(day + EPOCH_ORDINAL)
        stretch = _find(self._year, _leap_day(at.month, at.day))
        if stretch is None:
            return None
        first_day, end_day = stretch
        return _day_of_year(at.year, first_day) * DAY_S, _day_of_year(at.year, end_day) * DAY_S


class _Entry:
    """Parses one entry of a calendar."""

    def __init__(self, text: str, index: int, zone: Zone) -> None:
        self.text = text
        self._index = index
        self._zone = zone
        self.week: list[Stretch] = []  # local seconds since Monday 00:00
        self.year: list[Stretch] = []  # days since 1 January of a leap year
        self.days: list[Stretch] = []  # local days since the epoch
        self.instants: list[Stretch] = []  # microseconds since the epoch
        self.warning = ""
        if len(text) > MAX_ENTRY or not text.isascii() or not text.strip():
            self.text = text[:MAX_ENTRY] if text.isprintable() else ""
            self.fail(0, "the exclusion is empty, above 100 characters or not plain text", _HINT)
        body = text.strip()
        at = len(text) - len(text.lstrip())
        if body.startswith("@"):
            command = Do("job edit NAME --exclude @FILE")
            hint = Message(t"only the command line reads calendars: {command}")
            self.fail(at, "a file can't be read here", hint)
        first, dots, last = body.partition("..")
        if dots:
            self._range(first.strip(), last.strip(), at, at + body.index("..") + 2)
        elif _YEARLY.fullmatch(body):
            day = self._yearly(body, at)
            self.year.append((day, day + 1))
        elif body[:1].isdigit() and "-" in body and ":" not in body.partition("-")[0]:
            day = self._day(body, at)
            self.days.append((day, day + 1))
        else:
            self._window(body, at)

    def fail(self, position: int, message: str, hint: Text) -> NoReturn:
        """Raise an error at a position of the entry."""
        # Weekdays can be listed, as in `sat,sun`, so people list dates too.
        if hint == _HINT and _LISTED_DATE.search(self.text):
            hint = _LIST_HINT
        raise ExclusionError(
            message, text=self.text, position=position, hint=hint, index=self._index
        )

    def _range(self, first: str, last: str, at: int, last_at: int) -> None:
        if _YEARLY.fullmatch(first) and _YEARLY.fullmatch(last):
            start = self._yearly(first, at)
            end = self._yearly(last, last_at) + 1
            if start < end:
                self.year.append((start, end))
            else:  # past New Year
                self.year += [(0, end), (start, _LEAP_DAYS)]
        elif _DAY.fullmatch(first) and _DAY.fullmatch(last):
            start = self._day(first, at)
            end = self._day(last, last_at) + 1
            if end <= start:
                self.fail(last_at, "the range ends before it starts", "give the earlier day first")
            self.days.append((start, end))
        elif _DAY.match(first) and _DAY.match(last):
            start = self._instant(first, at, 0)
            end = self._instant(last, last_at, -1)
            if end <= start:
                self.fail(last_at, "the range ends before it starts", "give the earlier time first")
            self.instants.append((start, end))
            if _DAY.fullmatch(last):  # a range of two dates would include that day
                self.warning = (
                    f"the exclusion {first}..{last} ends when {last} begins: write {last}T00:00"
                    " to confirm that, or 00:00 of the next day to exclude that day too"
                )
        else:
            self.fail(at, f"can't read {self.text[:60]!r} as a range", _HINT)

    def _yearly(self, text: str, at: int) -> int:
        month = int(text[2:4])
        day = int(text[5:7])
        try:
            date(_LEAP, month, day)
        except ValueError:
            self.fail(at + 2, f"there is no day {text[2:]}", "write --MM-DD, such as --12-25")
        return _leap_day(month, day)

    def _day(self, text: str, at: int) -> int:
        try:
            if not _DAY.fullmatch(text):
                raise ValueError(text)
            day = date.fromisoformat(text)
        except ValueError:
            self.fail(at, f"can't read {text[:40]!r} as a date", _HINT)
        if not 1900 < day.year < 9999:
            self.fail(at, f"the year {day.year} is out of range", "use 1901 to 9998")
        return day.toordinal() - EPOCH_ORDINAL

    def _instant(self, text: str, at: int, occurrence: int) -> int:
        """Return epoch us; for a repeated local time, the first (0) or the last (-1) one."""
        self._day(text[:10], at)
        try:
            moment = datetime.fromisoformat(text)
        except ValueError:
            self.fail(at, f"can't read {text[:40]!r} as a time", _HINT)
        if moment.tzinfo is not None:
            return to_us(moment)
        local_s, fraction_us = divmod(to_us(moment.replace(tzinfo=UTC)), US)
        instants_s, gap_end = self._zone.instants(local_s)
        if instants_s:
            return instants_s[occurrence] * US + fraction_us
        at_s = local_s if gap_end is None else gap_end
        return at_s * US

    def _window(self, body: str, at: int) -> None:
        match = _WINDOW.fullmatch(body)
        if match is None or not (match[1] or match[2]):
            self.fail(at, f"can't read {body[:40]!r} as an exclusion", _HINT)
        days = self._weekdays(match[1], at) if match[1] else list(range(7))
        start = 0
        end = DAY_S
        if match[2]:
            start = self._clock(match[2], at + match.start(2), last=DAY_S - 1)
            end = self._clock(match[3], at + match.start(3), last=DAY_S)
            if start == end:
                hint = "for a whole day leave the times out, or write 00:00-24:00"
                self.fail(at + match.start(3), "the window is empty", hint)
        # After midnight: the window belongs to the day on which it starts.
        if end < start:
            end += DAY_S
        for day in days:
            first = day * DAY_S + start
            last = day * DAY_S + end
            if last > WEEK_S:
                self.week.append((0, last - WEEK_S))
            self.week.append((first, min(last, WEEK_S)))

    def _clock(self, text: str, at: int, last: int) -> int:
        match = _CLOCK.fullmatch(text)
        if match is None:
            self.fail(at, f"can't read {text[:20]!r} as a time of day", "write HH:MM or HH:MM:SS")
        minute = int(match[2])
        second = int(match[3] or 0)
        second_of_day = int(match[1]) * 3600 + minute * 60 + second
        if minute > 59 or second > 59 or second_of_day > last:
            self.fail(at, f"there is no time {text[:20]!r}", "use 00:00 to 23:59:59, or end 24:00")
        return second_of_day

    def _weekdays(self, text: str, at: int) -> list[int]:
        """Return days, counted from Monday = 0."""
        days: list[int] = []
        # Each item between commas, without its spaces. An empty one matches too, and is refused.
        for part in re.finditer(r"[^,\s](?:[^,]*[^,\s])?|(?<![^,])\s*(?=,|$)", text):
            position = at + part.start()
            ends = [self._weekday(name.strip(), position) for name in part[0].split("-")]
            if len(ends) > 2:
                self.fail(position, f"can't read {part[0][:40]!r} as weekdays", _HINT)
            if ends[0] > ends[-1]:
                hint = "ranges do not wrap around Sunday: list the days, such as sat,sun,mon"
                self.fail(position, f"{part[0]!r} runs backwards", hint)
            days += range(ends[0], ends[-1] + 1)
        return days

    def _weekday(self, word: str, at: int) -> int:
        value = WEEKDAY.names.get(word.lower())
        if value is None:
            meant = corrected(word.lower(), WEEKDAYS)
            hint = f"did you mean {meant}?" if meant else _HINT
            self.fail(at, f"unknown weekday {word[:20]!r}", hint)
        return (value + 6) % 7


def _merged(stretches: Iterable[Stretch]) -> list[Stretch]:
    merged: list[Stretch] = []
    for start, end in sorted(stretches):
        if merged:
            last_start, last_end = merged[-1]
            if start <= last_end:
                merged[-1] = (last_start, max(last_end, end))
                continue
        merged.append((start, end))
    return merged


def _find(stretches: list[Stretch], at: int) -> Stretch | None:
    if not stretches:
        return None
    index = bisect_right(stretches, at, key=_start) - 1
    if index < 0:
        return None
    stretch = stretches[index]
    _, end = stretch
    return stretch if at < end else None


def _start(stretch: Stretch) -> int:
    return stretch[0]


def _leap_day(month: int, day: int) -> int:
    return date(_LEAP, month, day).timetuple().tm_yday - 1


def _day_of_year(year: int, leap_day: int) -> int:
    """Return the day since the epoch; in other years, 29 February counts as 1 March."""
    at = date(_LEAP, 1, 1) + timedelta(days=leap_day)
    if at.year > _LEAP:
        return date(year + 1, 1, 1).toordinal() - EPOCH_ORDINAL
    if at.month == 2 and at.day > month_length(year, 2):
        return date(year, 3, 1).toordinal() - EPOCH_ORDINAL
    return date(year, at.month, at.day).toordinal() - EPOCH_ORDINAL
