"""Spells what a step means that is longer than its field, such as ``*/90`` as the minute."""

import re
from collections import defaultdict
from collections.abc import Iterator

from everbell.domain.fields import WEEKDAYS
from everbell.domain.schedule.cron_words import CronWords
from everbell.domain.schedule.typed_start import day_in_words
from everbell.domain.schedule.words import clock_words, join_words

_STEP = re.compile(r"(\*|[01])/([0-9]{1,9})")
_DAY_MINUTES = 24 * 60
_DATES = ("day", "month", "weekday", "year")
_TIMES_MAX = 12
"""A phrase with more times of day than this is too long for a hint."""


def long_step(words: CronWords, name: str) -> int:
    """Return a field's step if it is longer than the field; 0 = the field has no such step."""
    field = words.field(name)
    match = _STEP.fullmatch(field.text)
    if match is None or match[1] not in {"*", str(field.kind.low)}:
        return 0
    # Beside a weekday, `*/32` is a known way to say "the 1st, if it is that weekday".
    if name == "day" and not words.allows_all("weekday"):
        return 0
    step = int(match[2])
    return step if step > field.kind.high - field.kind.low + 1 else 0


def step_spellings(words: CronWords, first_day: str) -> Iterator[str]:
    """Yield texts that keep a long step's distance between runs, the best first.

    An expression without such a step is its own spelling. Some have none that keeps their other
    fields. The texts aren't checked, and those that count days or months begin on ``first_day``.
    """
    steps = {name: long_step(words, name) for name in ("second", "minute", "hour", "day", "month")}
    match [(name, length) for name, length in steps.items() if length]:
        case []:
            yield words.text
        case [("second", step)] if words.allows_all("minute", "hour", *_DATES):
            yield f"every {step} seconds"
        case [("minute", step)]:
            yield from _every_minutes(words, step)
        case [("hour", step)] if words.allows_all(*_DATES):
            yield from _every_hours(words, step, first_day)
        case [("day", step)] if words.allows_all("month", "year"):
            yield from _counted(f"every {step} days", words, first_day)
        case [("month", step)] if words.day.isdecimal() and words.allows_all("weekday", "year"):
            days = f"every {step} months on {day_in_words(int(words.day))}"
            yield from _counted(days, words, first_day)


def _every_minutes(words: CronWords, step: int) -> Iterator[str]:
    is_unrestricted = words.allows_all("hour", *_DATES)
    if is_unrestricted and (step % 60 or _DAY_MINUTES % step):
        yield f"every {step} minutes"
    if step > _DAY_MINUTES:
        return

    # In cron, each minute of the hour needs its own part: 90 minutes are `0 0,3,6; 30 1,4,7`.
    hours = words.field("hour").values()
    hours_by_minute: dict[int, list[int]] = defaultdict(list)
    for minute_of_day in range(hours[0] * 60, _DAY_MINUTES, step):
        hour, minute = divmod(minute_of_day, 60)
        if hour in hours:
            hours_by_minute[minute].append(hour)
    parts = (
        words._replace(minute=str(minute), hour=_hour_field(part_hours))
        for minute, part_hours in hours_by_minute.items()
    )
    yield "; ".join(part.text for part in parts)

    weekday = words.field("weekday")
    is_one_range = len(hours) == hours[-1] - hours[0] + 1
    if is_one_range and words.allows_all("day", "month", "year") and not weekday.nth:
        named = join_words([WEEKDAYS[number].title() for number in weekday.values()])
        days = "" if weekday.every else f" on {named}"
        yield f"every {step} minutes from {hours[0]:02}:00 to {hours[-1]:02}:59{days}"


def _hour_field(hours: list[int]) -> str:
    step = hours[1] - hours[0] if len(hours) > 2 else 0
    if step and hours == list(range(0, 24, step)):
        return f"*/{step}"
    if step and hours == list(range(hours[0], hours[-1] + 1, step)):
        return f"{hours[0]}-{hours[-1]}/{step}"
    return ",".join(map(str, hours))


def _every_hours(words: CronWords, step: int, first_day: str) -> Iterator[str]:
    at_midnight = words._replace(hour="0")
    if step % 24 == 0:
        yield from _counted(f"every {step // 24} days", at_midnight, first_day)
    if len(times := _times(at_midnight)) == 1:
        yield f"every {step} hours starting {first_day}T{times[0]}"
        yield f"every {step} hours"


def _counted(days: str, words: CronWords, first_day: str) -> Iterator[str]:
    if times := _times(words):
        phrase = f"{days} at {join_words(times)}"
        yield phrase  # only valid for a job that has a start
        yield f"{phrase} starting {first_day}"


def _times(words: CronWords) -> list[str]:
    """Return the times of day, such as ``09:00``; none if there are too many."""
    hours, minutes, seconds = (words.field(name).values() for name in ("hour", "minute", "second"))
    if len(hours) * len(minutes) * len(seconds) > _TIMES_MAX:
        return []
    return [
        clock_words(hour * 3600 + minute * 60 + second)
        for hour in hours
        for minute in minutes
        for second in seconds
    ]
