"""Warns about cron expressions that are valid, but often not what was meant."""

import re

from everbell.domain.fields import WEEKDAYS
from everbell.domain.schedule import fields
from everbell.domain.schedule.days import month_length
from everbell.domain.schedule.fields import CronFields, Field
from everbell.domain.schedule.words import clock_words, join_words, ordinal
from everbell.domain.schedule.working_days import DAYS_MAX, MONTHS_MAX

_SPANS = {"second": 60, "minute": 60, "hour": 24}
_AROUND = {"second": "minute", "minute": "hour", "hour": "day"}
_NON_LEAP_YEAR = 2025


def lint_cron(
    parsed: CronFields, *, has_six_fields: bool = False, is_phrase: bool = False
) -> tuple[str, ...]:
    """Return warnings for cron fields, most important first.

    ``is_phrase``: the fields come from words, so advice can't use the syntax of cron.
    """
    second = parsed.second
    minute = parsed.minute
    hour = parsed.hour
    warnings = _and_or(parsed.day, parsed.weekday)
    if has_six_fields:
        warnings += _seconds_first(second, minute, hour)
    warnings += _quartz(parsed.day, parsed.weekday)
    for field in (second, minute, hour):
        warnings += _uneven(field, parsed)
    warnings += _uneven_days(parsed)
    warnings += _uneven_months(parsed.month)
    warnings += _short_months(parsed.day, parsed.month, is_phrase=is_phrase)
    warnings += _sundays(parsed.weekday)
    if second.every and minute.every and hour.every:
        warnings.append("runs every second: is the first field meant to be a minute?")
    elif minute.text == "*" and second.mask.bit_count() == 1 and not is_phrase:
        warnings += _every_minute(parsed)
    return tuple(warnings)


def _every_minute(parsed: CronFields) -> list[str]:
    """Warn about ``*`` as the minute, if the other fields look like those of a rare job."""
    if not parsed.hour.every:
        advice = "to run only on the hour, set the minute to 0"
        return [f"runs every minute of the hour field {parsed.hour.text}; {advice}"]
    # With several weekdays, as in `* * * * 1-5`, each minute is usually meant.
    if not parsed.day.every or parsed.weekday.mask.bit_count() <= 1:
        advice = "to run once a day, set the minute and the hour to 0"
        return [f"runs every minute of its days, 1,440 times a day; {advice}"]
    return []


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


def _uneven(field: Field, parsed: CronFields) -> list[str]:
    span = _SPANS[field.kind.name]
    warnings = []
    for first, last, step in field.steps:
        if step > last - first and step > 1:
            warnings.append(f"the step {step} is larger than its range: only {first} is left")
        # As minutes, `*/7` runs at :56 and again at :00. A limited range like `10-30/7` is fine.
        elif last == field.kind.high and first < step and span % step:
            advice = _even_spacing(field, step, parsed)
            warnings.append(
                f"{field.text} is uneven: the step {step} starts again at every "
                f"{_AROUND[field.kind.name]}; for even spacing use {advice}"
            )
    return warnings


def _even_spacing(field: Field, step: int, parsed: CronFields) -> str:
    """Return what to write instead of an uneven step, such as ``every 7 minutes`` for ``*/7``.

    If no such schedule keeps the hours and days of the other fields, the advice is general.
    """
    unit = field.kind.name
    general = f"a step that divides {_SPANS[unit]}"
    if not (parsed.day.every and _is_in_all_months(parsed)):
        return general
    clock = [parsed.second, parsed.minute, parsed.hour]
    position = clock.index(field)
    if any(smaller.mask.bit_count() > 1 for smaller in clock[:position]):
        return general
    interval = f"every {step} {unit}s"
    if parsed.weekday.every and all(larger.every for larger in clock[position + 1 :]):
        return f"`{interval}`"

    hours = parsed.hour.values()
    is_one_range = len(hours) == hours[-1] - hours[0] + 1
    if unit != "minute" or not is_one_range or parsed.weekday.nth:
        return general
    phrase = f"{interval} from {_first_time(parsed)} to {hours[-1]:02}:59"
    if not parsed.weekday.every:
        names = [WEEKDAYS[number].title() for number in parsed.weekday.values()]
        phrase += f" on {join_words(names)}"
    return f"`{phrase}`"


def _is_in_all_months(parsed: CronFields) -> bool:
    return parsed.month.every and (parsed.year is None or parsed.year.every)


def _first_time(parsed: CronFields) -> str:
    """Return the time of a day's first run, such as ``09:00``."""
    minutes = parsed.hour.values()[0] * 60 + parsed.minute.values()[0]
    return clock_words(minutes * 60 + parsed.second.values()[0])


def _seconds_first(second: Field, minute: Field, hour: Field) -> list[str]:
    """Warn that six fields start with seconds here; elsewhere, the sixth is often a year."""
    if second.mask.bit_count() == 1 or (second.every and minute.every and hour.every):
        return []
    first = f"six fields begin with seconds: this runs {second.mask.bit_count()} times"
    return [f"{first} in each matching minute; for minutes give five fields"]


def _uneven_days(parsed: CronFields) -> list[str]:
    """Warn about a step in the day of the month, such as ``*/4``.

    Suggest ``every 4 days at 09:00`` only if that phrase can express the other fields too.
    """
    day = parsed.day
    step = max((step for _, _, step in day.steps), default=1)
    if step == 1:
        return []
    warning = f"{day.text} as day of month starts again on the 1st of each month"
    clock = (parsed.second, parsed.minute, parsed.hour)
    has_one_time = all(field.mask.bit_count() == 1 for field in clock)
    is_only_step = day.text in {f"*/{step}", f"1/{step}", f"1-31/{step}"} and step <= DAYS_MAX
    if has_one_time and is_only_step and parsed.weekday.every and _is_in_all_months(parsed):
        phrase = f"every {step} days at {_first_time(parsed)}"
        warning += f"; for even spacing use `{phrase}`, with a start"
    return [warning]


def _uneven_months(month: Field) -> list[str]:
    """Warn about a step that doesn't continue across New Year, such as ``*/7`` or ``11/4``."""
    if "-" in month.text:  # a range, such as 4-12/2, is meant to start again
        return []
    for first, last, step in month.steps:
        is_open = last == fields.MONTH.high and 1 < step <= MONTHS_MAX
        if is_open and (last % step or first > step):
            advice = f"for even spacing use `every {step} months on ... at ...`, with a start"
            return [f"{month.text} as month starts again each year; {advice}"]
    return []


def _sundays(weekday: Field) -> list[str]:
    warnings = []
    if re.search(r"(?<![0-9#/])7", weekday.text):
        warnings.append(
            "7 is Sunday here, as is 0; some schedulers count 1 as Sunday and 7 as Saturday"
        )
    for first, last, step in weekday.steps:
        # `1/2` gives 1, 3, 5 and 7.
        if last == fields.WEEKDAY.high and first > 0 and (7 - first) % step == 0:
            warnings.append(f"{weekday.text} as day of week includes Sunday, as 7")
    return warnings


def _short_months(day: Field, month: Field, *, is_phrase: bool) -> list[str]:
    """Warn about days 29 to 31 if some of the months don't have them."""
    if day.star or day.every:
        return []
    last_day = "`the last day` exists in each month" if is_phrase else "L is the last day"
    # 15-31 or 28,29,30,31 means "to the end", so only warn about a day without the one before it.
    numbers = day.values()
    for number in numbers:
        if number < 29 or number - 1 in numbers:
            continue
        short_months = [
            value for value in month.values() if month_length(_NON_LEAP_YEAR, value) < number
        ]
        if number == 29 and short_months == month.values():
            return [f"29 February exists in leap years only: {last_day}"]
        if short_months:
            months = "every month" if month.every else f"all of month {month.text}"
            or_last = f"`the {ordinal(number)} or last day`" if is_phrase else f"{number}L"
            advice = f"{or_last} runs on the last day of a shorter month"
            if number == 31:
                advice = last_day
            return [f"day of month {number} does not exist in {months}: {advice}"]
    return []
