"""The hint for a refused schedule whose words belong elsewhere, such as into an option. Pure.

The parser's own hint is about the word at which it stopped. For ``daily at 9am except Christmas``,
it would explain how to write a time of day. These hints offer no rewritten schedule, because a
wrong guess would run the job at other times.
"""

import re

from everbell.domain.messages import Message, Option, Text

# The patterns stay texts: few commands need a hint, and compiling would slow every start.
_NEEDS_OPTIONS = r" (?:except|excluding|but not|skipping|skip) | (?:starting|beginning|from \d{4}-)"
_NEEDS_END = r" (?:until|ending)(?: on)? \d{4}-"
_NEEDS_ZONE = r" (?:utc|gmt|ces?t|[cemp][sd]t|(?:africa|america|asia|australia|europe)/\w+)\b"
_TWO_SCHEDULES = (
    r"(?:\d ?[ap]m|:\d\d|noon|midnight|minutes?|hours?|\*).{0,60} and (?:also )?"
    r"(?:every|each|on|once|daily|hourly|the|week(?:day|end)|\d\d? \d\d?"
    r"|(?:mon|tue|wed|thu|fri|sat|sun)(?:[a-z]{0,3}day)?)s?\b"
)
# AWS has `?` as the third or the fifth of six fields. With seconds first, neither can have it.
_AWS_FIELDS = r"(?:\S++ \S++ \? \S++ \S++|(?:\S++ ){4}\?) \S++"


def general_hint(text: str) -> Text:
    """Return a better hint than the parser's for a refused text; "" = there is none."""
    text = " ".join(text.lower().split())
    if text.startswith(("today", "tomorrow")):
        return "for a single run, write `@at YYYY-MM-DDTHH:MM`"
    if re.fullmatch(_AWS_FIELDS, text):
        return (
            "six fields begin with seconds here; if the last one is a year, write only the first"
            " five, and name the weekdays, as in MON-FRI, because 1 is Monday here"
        )
    if re.search(_NEEDS_OPTIONS, text):
        return Message(
            t"a schedule names only the days and times to run, as in every hour from 08:00 to 18:00"
            t" on weekdays; `{Option('--exclude')}` leaves out calendar days or hours, and"
            t" `{Option('--start-at')}` sets a start"
        )
    if re.search(_NEEDS_END, text):
        return Message(t"leave the end out of the schedule, and use `{Option('--end-at')}`")
    if re.search(_NEEDS_ZONE, text):
        return Message(t"leave the time zone out of the schedule, and use `{Option('--tz')}`")
    if ";" not in text and re.search(_TWO_SCHEDULES, text):
        return (
            "join two schedules with `;` instead of `and`, as in `weekdays at 07:00; saturday at"
            " 11:15`; each part needs its days and times"
        )
    return ""
