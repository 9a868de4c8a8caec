"""Translates a schedule of Ofelia, a scheduler for containers, into one with the same times.

Ofelia 0.3, 0.4 and netresearch's fork ("the fork") each have another cron library. For example,
``0 1 * * *`` runs hourly in 0.3, where seconds come first, and daily in the other two.

A field that means the same in Everbell is kept as it is. There is no I/O here.
"""

import contextlib
import re
from typing import NamedTuple

from everbell.domain.errors import ScheduleError
from everbell.domain.fields import MAX_SCHEDULE
from everbell.domain.machines.containers import OfeliaVersion
from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.cron_parse import DESCRIPTORS
from everbell.domain.schedule.fields import DAY, HOUR, MINUTE, MONTH, SECOND, WEEKDAY, Kind
from everbell.domain.schedule.fields import FieldParser as OwnParser
from everbell.domain.schedule.intervals import EverySchedule
from everbell.domain.times import US

_KINDS = (SECOND, MINUTE, HOUR, DAY, MONTH, WEEKDAY)
_ZONE = re.compile(r"(?:CRON_)?TZ=(\S+) (.*)", re.DOTALL)
_VALUE = "[0-9]{1,4}|[a-z]{3}"
_RANGE = re.compile(rf"(?:[*?]|({_VALUE})(?:-({_VALUE}))?)(?:/([0-9]{{1,4}}))?")
_BY_MONTH = {
    DAY.name: re.compile(r"l|lw|l-[1-9][0-9]?|[0-9]{1,2}w"),
    WEEKDAY.name: re.compile(r"(?:[0-7]|sun|mon|tue|wed|thu|fri|sat)#[1-5l]"),
}
"""Days that depend on the month, such as ``L`` or ``fri#2``. Only the fork has them."""
_YEARS = re.compile(r"[0-9]{4}(?:-[0-9]{4})?(?:,[0-9]{4}(?:-[0-9]{4})?)*")
_WEEKS = [set(range(first, min(first + 7, 32))) for first in range(1, 32, 7)]  # 1-7, 8-14, ...


class _Field(NamedTuple):
    """One parsed field of Ofelia's cron expression."""

    text: str  # in Everbell's spelling
    values: set[int]
    is_star: bool  # Ofelia counts it as `*`; in a day field, both day fields must then match
    is_plain: bool  # it has no days that depend on the month, which `values` leaves out


def translate(text: str, version: OfeliaVersion) -> dict[str, str]:
    """Return a job's ``schedule``, and its ``timezone`` if the text has one.

    Raises ValueError if that version refuses the text, or if Everbell can't give the same times.
    """
    if len(text) > MAX_SCHEDULE:
        raise ValueError(f"`schedule` has more than {MAX_SCHEDULE} characters")
    zone = {}
    # 0.3 has no prefix for the time zone.
    match = _ZONE.fullmatch(text) if version != "0.3" else None
    if match:
        zone = {"timezone": match[1]}
        text = match[2].strip()
    if text.startswith("@every "):
        return {"schedule": _every(text, version), **zone}
    return {"schedule": text if text in DESCRIPTORS else _cron(text, version), **zone}


def _unreadable(text: str, version: OfeliaVersion) -> ValueError:
    return ValueError(f"`schedule`: {text[:60]!r} is invalid in Ofelia {version}, or not supported")


def _every(text: str, version: OfeliaVersion) -> str:
    """Return an ``@every`` schedule in whole seconds, as Ofelia counts it.

    Less than a second becomes one second, except in the fork, which refuses it.
    """
    with contextlib.suppress(ScheduleError):
        parsed = parse_schedule(text, sub_second=True)
        assert isinstance(parsed, EverySchedule)
        seconds, rest_us = divmod(parsed.interval_us, US)
        if text == " ".join(text.split()) and (seconds or version != "netresearch"):
            return f"@every {max(seconds, 1)}s" if rest_us else text
    raise _unreadable(text, version)


def _cron(text: str, version: OfeliaVersion) -> str:
    words = text.split()
    years = []
    # Only the fork has a field for years.
    if version == "netresearch" and len(words) > 5 and _YEARS.fullmatch(words[-1]):
        years = [words.pop()]
    if len(words) == 5:
        # Of the six fields, 0.3 leaves out the weekday, and the others leave out the second.
        words = [*words, "*"] if version == "0.3" else ["0", *words]
    if len(words) != 6:
        raise _unreadable(text, version)

    fields = [_field(kind, word, version) for kind, word in zip(_KINDS, words, strict=True)]
    *times, day, month, weekday = fields
    # As in cron, one matching day field is enough unless one is a star. The fork always needs both.
    needs_both = version == "netresearch" or day.is_star or weekday.is_star
    days, weekdays = _days(day, weekday, needs_both=needs_both)
    return " ".join((*(field.text for field in times), days, month.text, weekdays, *years))


def _days(day: _Field, weekday: _Field, *, needs_both: bool) -> tuple[str, str]:
    """Return the day of the month and the weekday, written so that Everbell picks Ofelia's days.

    ``needs_both``: in Ofelia, both must match. In Everbell, that is so if one begins with a star.
    """
    everbell_needs_both = any(field.text.startswith(("*", "?")) for field in (day, weekday))
    if needs_both == everbell_needs_both:
        return day.text, weekday.text

    # One match is enough for Ofelia, as with `*/2` and `mon` in 0.4. Lists get rid of the star.
    if not needs_both:
        return _listed(day.values), _listed(weekday.values)

    # Ofelia needs both, but neither begins with a star. One that has all values can become a star.
    if len(weekday.values) == 7:
        return day.text, "*"
    if len(day.values) == 31:
        return "*", weekday.text

    # Otherwise, the days must be whole weeks: `1-7` and `mon` become the first Monday, `1#1`.
    weeks = [number for number, days in enumerate(_WEEKS, 1) if days <= day.values]
    is_whole_weeks = day.values == {value for number in weeks for value in _WEEKS[number - 1]}
    if is_whole_weeks and day.is_plain and weekday.is_plain:
        return "*", ",".join(
            f"{value}#{week}" for value in sorted(weekday.values) for week in weeks
        )
    raise ValueError(
        "`schedule` needs both the day of the month and the weekday to match, which is only"
        " supported for whole weeks, such as 1-7"
    )


def _field(kind: Kind, word: str, version: OfeliaVersion) -> _Field:
    values = set[int]()
    by_month = []
    is_star = False
    special = _BY_MONTH.get(kind.name) if version == "netresearch" else None
    for part in word.lower().split(","):
        if special and special.fullmatch(part):
            by_month.append(part.replace("#l", "l").upper())
            continue
        match = _RANGE.fullmatch(part)
        if match is None:
            raise _unreadable(word, version)
        range_values = _values(kind, match, version)
        if not range_values:
            raise _unreadable(word, version)
        if kind is WEEKDAY:
            range_values = {value % 7 for value in range_values}  # 7 is Sunday too
        values |= range_values
        first, _, step = match.groups()
        # In 0.3, `*/2` counts as a star too. In the others, a step above 1 doesn't.
        if not first and (version == "0.3" or int(step or 1) == 1):
            is_star = True

    # List the values, but keep the user's spelling if our own parser gets the same values from it.
    text = ",".join(filter(None, (_listed(values), *by_month)))
    with contextlib.suppress(ScheduleError):
        parser = OwnParser(kind, word, whole=word, position=0, hash_key="")
        if set(parser.parse().values()) == values:
            text = word
    return _Field(text, values, is_star, not by_month)


def _values(kind: Kind, match: re.Match[str], version: OfeliaVersion) -> set[int]:
    """Return the values of one range; none if Ofelia refuses it."""
    is_fork = version == "netresearch"
    # Only the fork accepts 7 for Sunday.
    high = 6 if kind is WEEKDAY and not is_fork else kind.high
    first_text, last_text, step_text = match.groups()
    first = _number(kind, first_text) if first_text else kind.low
    last = _number(kind, last_text) if last_text else high
    if first_text and not last_text and not step_text:
        last = first
    step = int(step_text or 1)
    every = range(kind.low, high + 1)
    if first not in every or last not in every or not step:
        return set()

    # The fork lets a range wrap around, as in `22-2`, and refuses a step that leaves a single
    # value.
    span = list(range(first, last + 1))
    if is_fork and first > last:
        span = [*range(first, high + 1), *range(kind.low, last + 1)]
    return set() if is_fork and step >= max(len(span), 2) else set(span[::step])


def _number(kind: Kind, text: str) -> int:
    """Return the value of a number or a name; -1, which no field allows, for an unknown name."""
    return int(text) if text.isdigit() else kind.names.get(text, -1)


def _listed(values: set[int]) -> str:
    return ",".join(map(str, sorted(values)))
