"""Warns about cron expressions that are valid, but often not what was meant."""

from __future__ import annotations

import re

from everbell.domain.schedule import fields
from everbell.domain.schedule.days import month_length
from everbell.domain.schedule.fields import CronFields, Field

_SPANS = {"second": 60, "minute": 60, "hour": 24}
_AROUND = {"second": "minute", "minute": "hour", "hour": "day"}
_NON_LEAP_YEAR = 2025


def lint_cron(parsed: CronFields, *, has_six_fields: bool = False) -> tuple[str, ...]:
    """Return warnings for cron fields, most important first."""
    second = parsed.second
    minute = parsed.minute
    hour = parsed.hour
    warnings = _and_or(parsed.day, parsed.weekday)
    if has_six_fields:
        warnings += _seconds_first(second, minute, hour)
    warnings += _quartz(parsed.day, parsed.weekday)
    for field in (second, minute, hour):
        warnings += _uneven(field)
    warnings += _days(parsed.day, parsed.month, parsed.weekday)
    if second.every and minute.every and hour.every:
        warnings.append("runs every second: is the first field meant to be a minute?")
    elif minute.text == "*" and not hour.every and second.mask.bit_count() == 1:
        warnings.append(f"runs every minute of the hour field {hour.text}: write 0 as minute?")
    return tuple(warnings)


def _quartz(day: Field, weekday: Field) -> list[str]:
    """Warn about weekday numbers beside Quartz's ``?``: Quartz counts from Sunday = 1."""
    if day.text != "?" or not any(part[:1].isdigit() for part in weekday.text.split(",")):
        return []
    counts = "1 is Monday here, but Sunday in Quartz"
    return [f"day of week {weekday.text}: {counts}; write names such as MON-FRI or FRIL"]


def _and_or(day: Field, weekday: Field) -> list[str]:
    if day.every or weekday.every:
        return []
    if day.star or weekday.star:
        why = "must match, because one of them starts with *"
        return [f"day of month {day.text} AND day of week {weekday.text} {why}"]
    why = "is enough, because neither starts with *"
    return [f"day of month {day.text} OR day of week {weekday.text} {why}"]


def _uneven(field: Field) -> list[str]:
    span = _SPANS[field.kind.name]
    warnings = []
    for first, last, step in field.steps:
        if step > last - first and step > 1:
            warnings.append(f"the step {step} is larger than its range: only {first} is left")
        elif last == field.kind.high and first < step and span % step:
            warnings.append(
                f"{field.text} is uneven: the step {step} starts again at every "
                f"{_AROUND[field.kind.name]}; for even spacing use every {step} "
                f"{field.kind.name}s"
            )
    return warnings


def _seconds_first(second: Field, minute: Field, hour: Field) -> list[str]:
    """Warn that six fields start with seconds here; elsewhere, the sixth is often a year."""
    if second.mask.bit_count() == 1 or (second.every and minute.every and hour.every):
        return []
    first = f"six fields begin with seconds: this runs {second.mask.bit_count()} times"
    return [f"{first} in each matching minute; for minutes give five fields"]


def _days(day: Field, month: Field, weekday: Field) -> list[str]:
    warnings = []
    if any(step > 1 for _, _, step in day.steps):
        warnings.append(f"{day.text} as day of month starts again on the 1st of each month")
    warnings += _short_months(day, month)
    if re.search(r"(?<![0-9#/])7", weekday.text):
        warnings.append(
            "7 is Sunday here, as is 0; some schedulers count 1 as Sunday and 7 as Saturday"
        )
    for first, last, step in weekday.steps:
        if last == fields.WEEKDAY.high and first > 0 and (7 - first) % step == 0:
            warnings.append(f"{weekday.text} as day of week includes Sunday, as 7")
    return warnings


def _short_months(day: Field, month: Field) -> list[str]:
    """Warn about days 29 to 31 if some of the months don't have them."""
    if day.star or day.every:
        return []
    # 15-31 or 28,29,30,31 means "to the end", so only warn about a day without the one before it.
    numbers = day.values()
    for number in numbers:
        if number < 29 or number - 1 in numbers:
            continue
        short_months = [
            value for value in month.values() if month_length(_NON_LEAP_YEAR, value) < number
        ]
        if number == 29 and short_months == month.values():
            return ["29 February exists in leap years only: L is the last day"]
        if short_months:
            months = "every month" if month.every else f"all of month {month.text}"
            advice = f"{number}L runs on the last day of a shorter month"
            if number == 31:
                advice = "L is the last day"
            return [f"day of month {number} does not exist in {months}: {advice}"]
    return []
