"""The table of hints for a refused schedule: what people write, and how Everbell spells it.

Each row that matches rewrites the text, from top to bottom. The parser offers the result only if it
is valid. It never accepts the result itself, because a row may have guessed wrong.

A hint keeps the whole meaning, or offers no schedule. So a row may remove only words that it
translates: any other word must stay, and make the result invalid.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from everbell.domain.fields import WEEKDAYS
from everbell.domain.hint_codes import with_options

TEXT_MAX = 200
"""Longer texts get no hint from this table."""

_Words = str | Callable[[re.Match[str]], str]
_TIME = r"(?:\d{1,2}(?::\d\d)? ?[ap]m|\d{1,2}:\d\d|noon|midnight)"
_WEEKDAY = r"(?:mon|tue|wed|thu|fri|sat|sun)(?:day|sday|nesday|rsday|urday)?s?"
_RANK = r"(?:\d{1,2}(?:st|nd|rd|th)|first|second|third|fourth|last)"


def _from_aws(match: re.Match[str]) -> str:
    """Convert AWS's six fields, which end with the year and count weekdays from 1 for Sunday."""
    minute, hour, day, month, weekday, year = match[1].replace("?", "*").split()
    weekday = "7" if weekday == "L" else re.sub(r"^(\w{1,3})/", r"\1-7/", weekday)
    weekday = re.sub(r"(?<![#/])[1-7]", lambda day: WEEKDAYS[int(day[0]) - 1][:3].upper(), weekday)
    fields = f"{minute} {hour} {day} {month} {weekday}"
    return fields if year == "*" else f"0 {fields} {year}"


# The patterns below stay texts: few commands need a hint, and compiling would slow every start.
_NEEDS_OPTIONS = r" (?:except|excluding|but not|skipping|skip) | (?:starting|beginning|from \d{4}-)"
_TWO_SCHEDULES = (
    rf"(?:{_TIME}|minutes?|hours?|\*).{{0,60}} and (?:also )?"
    rf"(?:every|each|on|once|daily|hourly|the|weekday|weekend|{_WEEKDAY})s?\b"
)


_ROWS: tuple[tuple[str, _Words], ...] = (
    # cron(0 12 ? * 2 *) -> 0 12 * * MON
    (r"^(?:cron\()?(?=(?:\S+ \S+ ){1,2}\? )((?:\S+ ){5}[\d*,/-]+)\)?$", _from_aws),
    # Other words for the same.
    (r"\b(tue|wed|thu)(?:s|rs?)\b", r"\1"),
    (r"\bm-f\b", "weekdays"),
    (r"(\d) ?mins?\b", r"\1 minutes"),
    (r"(\d) ?(?:h|hrs?)\b", r"\1 hours"),
    (r"^every half[ -]hour\b", "every 30 minutes"),
    (r"^once (?:an?|per) (day|hour|week|month|year)\b", r"every \1"),
    (r"^(?:nightly|every night)(?= at \d\d?(?::\d\d)? ?[ap]m$| at 0[0-5]:\d\d$)", "every day"),
    (rf"^every other ({_WEEKDAY})\b", r"every 2 weeks on \1"),
    (r"^(?:at )?(?:the )?end of (?:the |every |each )?month\b", "the last day of the month"),
    (r"^quarterly(?= at |$)", "every 3 months"),
    (r"^(every \d\d? months)(?= at |$)", r"\1 on the 1st"),
    (rf"({_WEEKDAY})(?:/| & )(?=[a-z])", r"\1, "),  # mon/wed -> mon, wed
    # Another order.
    (rf"(?:from )?\b({_TIME}) ?- ?({_TIME})", r"from \1 to \2"),  # 9am-5pm -> from 9am to 5pm
    (rf"^({_TIME}(?: and {_TIME})?),? (.{{1,80}})", r"\2 at \1"),  # 9am daily -> daily at 9am
    # Monday 9am -> Monday at 9am
    (rf"\b({_WEEKDAY}|daily|days?|weekdays?|weekends?|month),? ({_TIME})(?! to )", r"\1 at \2"),
    # the 15th at 9am -> the 15th of the month at 9am
    (rf"^((?:on )?(?:the )?{_RANK}(?:(?! of ).){{0,40}}) at ", r"\1 of the month at "),
)
"""Each pattern, and its replacement."""


def respell(text: str) -> str:
    """Return a refused text after all rows, which may still be invalid; "" = no row matches."""
    original = " ".join(text.split())
    text = original
    for pattern, replacement in _ROWS:
        text = re.sub(pattern, replacement, text, flags=re.IGNORECASE | re.ASCII)
    return "" if text == original else text


def general_hint(text: str) -> str:
    """Return the hint for an exception, a start or an "and" that no row translates; "" = none."""
    if not re.search(_NEEDS_OPTIONS, text.lower()):
        if len(text) > TEXT_MAX or ";" in text or not re.search(_TWO_SCHEDULES, text.lower()):
            return ""
        return (
            "join two schedules with `;` instead of `and`, as in `weekdays at 07:00; saturday at"
            " 11:15`; each part needs its days and times"
        )
    return with_options(
        "a schedule names only the days and times to run, as in every hour from 08:00 to 18:00 on"
        " weekdays; `--exclude` leaves out calendar days or hours, and `--start-at` sets a start"
    )
