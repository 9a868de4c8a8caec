"""The occurrences of the schedules that a life uses, computed with dateutil."""

import re
from datetime import UTC, date, datetime, time, timedelta
from functools import lru_cache
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

from dateutil import rrule

from support.life.checker.record import DAY, Body, is_each, seconds

_INTERVAL = re.compile(r"\*(?:/(\d+))? \* \* \* \*( \*)?")
_RANK = re.compile(r"the (\d+|last)\w* working day of the month at (\d+):(\d+)")
_WORKING_DAYS = re.compile(r"every working day at (\d+):(\d+)")
_RANGE = re.compile(r"every (\d+) hours from (\d+):00 to (\d+):00")
_PARTS = re.compile(r"0 (\d+) \* \* (\d); 0 \1 \* \* (\d)")
_COUNTED = re.compile(r"every (\d+) days at (\d+):(\d+)")


class Calendar(NamedTuple):
    """``days``: the day, month and weekday of cron; or a rank; or the seconds of an interval."""

    days: tuple[Any, ...]
    times: tuple[time, ...]
    zone: str
    excluded: frozenset[date]
    on_day_off: str | None
    start: float
    end: float

    @property
    def has_names(self) -> bool:
        """Whether an occurrence stays the same one when its time changes."""
        return bool(self.on_day_off) or self.days[0] == "rank"

    def continues(self, earlier: Calendar) -> bool:
        """Return whether a change from ``earlier`` leaves the job with the same occurrences."""
        if (self.days, self.start, self.end) != (earlier.days, earlier.start, earlier.end):
            return False
        if not (self.has_names or earlier.has_names):
            return (self.times, self.zone) == (earlier.times, earlier.zone)
        return self.times == earlier.times or len(self.times) == len(earlier.times) == 1

    def is_working_day(self, day: date) -> bool:
        return day.weekday() < 5 and day not in self.excluded


def calendar_of(body: Body) -> Calendar | None:
    """Return the calendar of a job; None = it has no slots."""
    text = body["override"] or body["schedule"]
    if not text or is_each(body):
        return None
    if found := _INTERVAL.fullmatch(text):
        days = ("interval", int(found[1] or 1) * (1 if found[2] else 60))
        times = []
    elif found := _RANK.fullmatch(text):
        days = ("rank", -1 if found[1] == "last" else int(found[1]))
        times = [found.groups()[1:]]
    elif found := _WORKING_DAYS.fullmatch(text):
        days = ("working days",)
        times = [found.groups()]
    elif found := _RANGE.fullmatch(text):
        step, first, last = map(int, found.groups())
        days = ("cron", "*", "*", "*")
        times = [(hour, 0) for hour in range(first, last + 1, step)]
    elif found := _PARTS.fullmatch(text):
        days = ("cron", "*", "*", f"{found[2]},{found[3]}")
        times = [(found[1], 0)]
    elif found := _COUNTED.fullmatch(text):
        start = datetime.fromtimestamp(seconds(body["start_at"]), ZoneInfo(body["timezone"]))
        days = ("counted", int(found[1]), start.date())
        times = [found.groups()[1:]]
    else:
        minute, hours, *rest = text.split()
        days = ("cron", *rest)
        times = [(hour, minute) for hour in hours.split(",")]
    return Calendar(
        days,
        tuple(time(int(hour), int(minute)) for hour, minute in times),
        body["timezone"],
        frozenset(map(date.fromisoformat, body["exclude"])),
        body["on_day_off"],
        seconds(body["start_at"]) if body["start_at"] else 0,
        seconds(body["end_at"]) if body["end_at"] else float("inf"),
    )


def occurrences(calendar: Calendar, begin: float, end: float) -> dict[Any, float]:
    """Return the time of each occurrence by its name: those from begin to end, and maybe more."""
    if calendar.days[0] == "interval":
        step = calendar.days[1]
        zone = ZoneInfo(calendar.zone)
        slots = range(int(begin // step * step), int(end) + step, step)
        found = {
            at: at
            for at in slots
            if datetime.fromtimestamp(at, zone).date() not in calendar.excluded
        }
    else:
        first, last = (datetime.fromtimestamp(at, UTC) for at in (begin - 9 * DAY, end + 9 * DAY))
        months = range(first.year * 12 + first.month - 1, last.year * 12 + last.month)
        found = {name: at for month in months for name, at in _of_month(calendar, month)}
    return {name: at for name, at in found.items() if calendar.start <= at <= calendar.end}


@lru_cache(maxsize=4096)
def _of_month(calendar: Calendar, month: int) -> list[tuple[Any, float]]:
    first = datetime(month // 12, month % 12 + 1, 1)
    rule = _cron(*calendar.days[1:]) if calendar.days[0] == "cron" else {}
    dates = rrule.rrule(rrule.DAILY, first, until=first + timedelta(30), **rule)
    days = [day.date() for day in dates if day.month == first.month]
    if calendar.days[0] == "counted":
        _, step, start = calendar.days
        days = [day for day in days if day >= start and (day - start).days % step == 0]
    elif calendar.days[:2] == ("cron", "30L"):
        days = days[:1]  # of the 30th and the last day, the earlier one
    if calendar.days[0] in {"cron", "counted"}:
        named = {day: _moved(calendar, day) for day in days}
    else:
        named = {day: day for day in days if calendar.is_working_day(day)}
    if calendar.days[0] == "rank":
        rank = calendar.days[1]
        named = dict.fromkeys([month], list(named)[rank - (rank > 0)])
    return [
        ((name, number), datetime.combine(day, at, ZoneInfo(calendar.zone)).timestamp())
        for name, day in named.items()
        for number, at in enumerate(calendar.times)
        if day not in calendar.excluded
    ]


def _cron(days: str, months: str, weekdays: str) -> dict[str, list[int] | None]:
    def numbers(text: str, shift: int = 0) -> list[int] | None:
        words = text.replace("30L", "30,L").replace("L", "-1").split(",")
        return None if text == "*" else [int(word) + shift for word in words]

    return {
        "bymonthday": numbers(days),
        "bymonth": numbers(months),
        "byweekday": numbers(weekdays, -1),
    }


def _moved(calendar: Calendar, day: date) -> date:
    while calendar.on_day_off and not calendar.is_working_day(day):
        day += timedelta(1 if calendar.on_day_off == "next" else -1)
    return day
