"""Describes cron fields in English."""

from __future__ import annotations

from math import prod

from everbell.domain.fields import WEEKDAYS
from everbell.domain.schedule import fields
from everbell.domain.schedule.fields import Field
from everbell.domain.schedule.words import clock_words, join_words, ordinal

_MAX_TIMES = 6
_MAX_STEPS = 4
"""With more hours than this, even steps are said as a rhythm."""


def describe_cron(parsed: tuple[Field, ...], times: tuple[int, ...] = ()) -> str:
    """Return parsed cron fields in English, without the time zone; ``phrases`` reads most of it.

    ``times``: seconds of the day, in place of those that the fields give.
    """
    second, minute, hour = parsed[:3]
    days = _days(*parsed[3:6])
    if len(parsed) > 6 and not parsed[6].every:
        days += " of " + _numbers(parsed[6])
    if times:
        return f"{days} at {join_words([clock_words(time) for time in times])}"
    if _are_few(second, minute, hour) and not (_is_rhythm(hour) and second.mask == 1):
        return f"{days} {_times(second, minute, hour)}"
    words = (second.mask == 1 and _rhythm(minute, hour)) or _times(second, minute, hour)
    if days == "every day":
        return words
    return f"{words}, on {days}" if days.startswith("the ") else f"{words}, {days}"


def _rhythm(minute: Field, hour: Field) -> str:
    """Return ``every hour at :15`` and the like; empty = the fields are too irregular."""
    hours = _values(hour)
    step = _even_step(hour)
    if hour.every or step:
        window = ""
    elif hours == list(range(hours[0], hours[-1] + 1)):
        window = f", {hours[0]:02}:00 to {hours[-1]:02}:59"
    else:
        return ""
    if not step and (minute.every or _even_step(minute)):
        return _clock(minute) + window
    if not _are_few(minute):
        return ""
    every = f"every {step} hours" if step else "every hour"
    marks = join_words([f":{value:02}" for value in _values(minute)])
    at = ", on the hour" if minute.mask == 1 else f" at {marks}"
    return every + at + _offset(hour) + window


def _is_rhythm(hour: Field) -> bool:
    """Return whether the hours have even steps, and are too many to list."""
    return _even_step(hour) is not None and hour.mask.bit_count() > _MAX_STEPS


def _values(field: Field) -> list[int]:
    return field.values()


def _are_few(*clock: Field) -> bool:
    """Return whether the times of a day can be listed."""
    return prod(field.mask.bit_count() for field in clock) <= _MAX_TIMES


def _times(second: Field, minute: Field, hour: Field) -> str:
    if _are_few(second, minute, hour):
        return "at " + join_words(
            [
                f"{h:02}:{m:02}" + (f":{s:02}" if second.mask != 1 else "")
                for h in _values(hour)
                for m in _values(minute)
                for s in _values(second)
            ]
        )
    parts = []
    if second.mask != 1:
        parts.append(_clock(second))
    if second.mask == 1 or not minute.every:
        parts.append(_clock(minute))
    if not hour.every:
        parts.append("of " + _clock(hour) if _is_rhythm(hour) else f"of the hours {_numbers(hour)}")
    elif not minute.every and _even_step(minute) is None:
        parts.append("of every hour")
    # "from second 4" is an aside, so it also ends with a comma.
    closed = [f"{part}," if ", from " in part else part for part in parts]
    return " ".join(closed).removesuffix(",")


def _clock(field: Field) -> str:
    name = field.kind.name
    if field.every:
        return f"every {name}"
    rhythm = _even_step(field)
    if rhythm is not None:
        return f"every {rhythm} {name}s{_offset(field)}"
    plural = "s" if field.mask.bit_count() > 1 else ""
    return f"at {name}{plural} {_numbers(field)}"


def _even_step(field: Field) -> int | None:
    """Return the distance of a field's values, if it is the same from the last to the first too.

    Only the values count, so a step, a list and ``H`` get the same words. None for ``*``.
    """
    values = _values(field)
    if field.every or len(values) < 2:
        return None
    span = field.kind.high + 1
    step = values[1] - values[0]
    is_even = span % step == 0 and values == list(range(values[0] % step, span, step))
    return step if is_even else None


def _offset(field: Field) -> str:
    """Return ``, from second 4`` for even steps that don't begin at 0."""
    first = _values(field)[0]
    return f", from {field.kind.name} {first}" if first and _even_step(field) else ""


def _numbers(field: Field) -> str:
    """Return values, with ranges of three or more: ``1, 9 to 17 and 20``."""
    return join_words([f"{a}" if a == b else f"{a} to {b}" for a, b in _runs(_values(field))])


def _runs(values: list[int]) -> list[tuple[int, int]]:
    runs: list[tuple[int, int]] = []
    for value in values:
        if runs and runs[-1][1] == value - 1:
            runs[-1] = (runs[-1][0], value)
        else:
            runs.append((value, value))
    return [one for a, b in runs for one in ([(a, b)] if b - a != 1 else [(a, a), (b, b)])]


def _days(day: Field, month: Field, weekday: Field) -> str:
    months = join_words([fields.MONTHS[one - 1].capitalize() for one in _values(month)])
    in_months = "" if month.every else f" in {months}"
    is_either = not (day.star or weekday.star)
    if (day.every and weekday.every) or (is_either and (day.every or weekday.every)):
        return f"every day{in_months}"
    by_weekday = _weekdays(weekday)
    by_date = _dates(day)
    if day.every and not weekday.nth:
        return ("" if " to " in by_weekday else "every ") + by_weekday + in_months
    if day.every:
        if weekday.mask:
            return f"{by_weekday} of the month{in_months}"
        return f"{by_weekday} of {'the month' if month.every else months}"
    if weekday.every:
        any_month = "the month" if day.from_end or day.nearest else "every month"
        return f"{by_date} of {any_month if month.every else months}"
    both = "and also on" if is_either else "if it is also"
    return f"{by_date} of the month {both} {by_weekday}{in_months}"


def _weekdays(field: Field) -> str:
    names = [name.capitalize() for name in WEEKDAYS]
    # Monday first, as people list them.
    values = sorted((value + 6) % 7 for value in _values(field))
    parts = []
    for a, b in _runs(values):
        first = names[(a + 1) % 7]
        last = names[(b + 1) % 7]
        parts.append(first if a == b else f"{first} to {last}")
    for value, k in field.nth:
        which = ordinal(k) if k else "last"
        parts.append(f"the {which} {names[value]}")
    return join_words(parts)


def _dates(field: Field) -> str:
    parts = []
    for a, b in _runs(_values(field)):
        parts.append(ordinal(a) if a == b else f"{ordinal(a)} to {ordinal(b)}")
    for distance in field.from_end:
        last = "last day"
        parts.append(last if distance == 0 else f"{distance} days before the {last}")
    for value in field.nearest:
        where = ordinal(value) if value else "last day"
        parts.append(f"weekday nearest the {where}" if value else "last weekday")
    return "the " + join_words(parts)
