"""Reads ``starting 2027-03-27 09:00`` as people type it, and finds the day that it names."""

import re
from datetime import date

from everbell.domain.fields import WEEKDAYS
from everbell.domain.schedule.fields import MONTHS
from everbell.domain.schedule.words import ordinal

_START = re.compile(
    r"(?<=\S)\s++(?P<word>starting)\s++(?P<day>[0-9]{4}-[0-9]{2}-[0-9]{2})"
    r"(?:(?P<gap>T|\s++(?:at )?)(?P<time>[0-9]{2}:[0-9]{2}\S*+))?(?=\s*+$|\s++until [0-9]{4}-)",
    re.IGNORECASE,
)
_PERIOD = re.compile(
    r"(?P<zone>(?:CRON_)?TZ=\S++ )?"
    r"(?:@?(?P<unit>week|month|year)ly|@?annually|every (?P<one>month|year)"
    r"|every (?P<step>[0-9]{1,2}) months)(?: at (?P<time>.+))?",
    re.IGNORECASE,
)
_DAYS_AT_A_TIME = re.compile(
    r"(?:(?:CRON_)?TZ=\S++\s++)?every (?:day|[0-9]{1,3} days)"
    r" at (?P<time>(?:[01][0-9]|2[0-3])(?::[0-5][0-9]){1,2})"
)
_SHORTEST_MONTH = 28


def with_iso_start(text: str) -> str:
    """Return a text whose start is one word, as in ``starting 2027-03-27T09:00``.

    A text that already has this form stays as it is, because a changed text counts as an edit.
    """
    match = _START.search(text)
    if match is None or (match["word"] == "starting" and match["gap"] in {None, "T", "t"}):
        return text
    start = f"{match['day']}T{match['time']}" if match["time"] else match["day"]
    return f"{text[: match.start()]} starting {start}{text[match.end() :]}"


def time_of_daily_interval(times: str) -> str:
    """Return the ``09:00`` of ``every 2 days at 09:00``; "" = the text has another form.

    A typed interval in days or weeks is stored in this form (``jobs.typed_schedule``).
    """
    match = _DAYS_AT_A_TIME.fullmatch(times.strip())
    return match["time"] if match else ""


def day_in_words(day: int) -> str:
    """Return a day of the month as a phrase that no month skips, such as "the 15th"."""
    return f"the {ordinal(day)}" + (" or last day" if day > _SHORTEST_MONTH else "")


def on_day_of_start(times: str, starting: str) -> str:
    """Return a period such as ``monthly`` as a phrase with the day of its start; else ``times``.

    ``monthly starting 2027-03-15`` means the 15th, but ``monthly`` with that start runs on the 1st.
    """
    period = _PERIOD.fullmatch(" ".join(times.split()))
    day, _, clock = starting.partition("T")
    try:
        start = date.fromisoformat(day)
    except ValueError:
        return times
    if period is None:
        return times

    unit = (period["unit"] or period["one"] or "year").lower()
    if period["step"]:
        days = f"every {period['step']} months on {day_in_words(start.day)}"
    elif unit == "week":
        days = f"every {WEEKDAYS[start.isoweekday() % 7].title()}"
    elif unit == "month":
        days = f"{day_in_words(start.day)} of every month"
    else:
        days = f"the {ordinal(start.day)} of {MONTHS[start.month - 1].title()}"
    return f"{period['zone'] or ''}{days} at {period['time'] or clock[:5] or '00:00'}"
