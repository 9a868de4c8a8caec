"""Says what an ordinal without a noun means in ``the first and last weekday of the month``.

People mean the first weekday. Until version 1.4, Everbell read the first day. The past versions of
a job must keep the slots that they had, so a stored text without the noun still means the day
(``as_stored``). New input gets the noun written out before it is stored (``as_meant``): ``the first
weekday and last weekday of the month``.
"""

import re

from everbell.domain.messages import Message, Option, Text

_END = r"(?:first|1st|last)"
_AND = r"(?:\s*+,\s*+(?:and\s++)?|\s++and\s++)(?:the\s++)?"
_WEEKDAY = rf"{_END}\s++weekday\b"
# The `first` of `first and last weekday`. Here and in `_DATE`, the lookbehinds skip the end of a
# range, as in `10th to the 15th`.
_SHARES_WEEKDAY = re.compile(
    rf"\b(?<!to )(?<!to the ){_END}(?=(?:{_AND}{_END})?{_AND}{_WEEKDAY})", re.IGNORECASE
)
_ORDINAL = r"(?:first|second|third|fourth|fifth|[0-9]{1,2}(?:st|nd|rd|th))"
_DATE = re.compile(rf"\b(?<!to )(?<!to the ){_ORDINAL}")
# The noun is optional, so that a long list without it is read once, not from each of its ordinals.
_ORDINAL_LIST = re.compile(
    rf"\b(?:{_ORDINAL}|last)(?:{_AND}(?:{_ORDINAL}|last))*+(?P<noun>\s++weekday\b)?"
)
# `15th and last business day`
_BEFORE_LAST_WORKING_DAY = re.compile(
    rf"\b(?!first|1st)({_ORDINAL}){_AND}last (?:working |business |work ?)day"
)


def as_meant(text: str) -> str:
    """Return a schedule in which ``first and last weekday`` has the noun twice."""
    return _with_noun(text, "weekday")


def as_stored(text: str) -> str:
    """Return a stored schedule with the meaning that it had when it was stored."""
    return _with_noun(text, "day")


def date_warnings(days: str) -> tuple[str, ...]:
    """Warn that the 2nd in ``2nd and last weekday`` is a date. ``days`` must be in lower case."""
    text = as_meant(days)
    dates: list[str] = []
    for ordinals in _ORDINAL_LIST.finditer(text):
        if ordinals["noun"]:
            # The search ends inside the last ordinal, because that one has the noun.
            dates += _DATE.findall(text, ordinals.start(), ordinals.start("noun") - 1)
    return tuple(_date_warning(word) for word in dict.fromkeys(dates))


def working_day_warnings(days: str) -> tuple[Text, ...]:
    """Warn that the 15th in ``15th and last business day`` counts working days.

    A payroll usually means the date. ``days`` must be in lower case.
    """
    match = _BEFORE_LAST_WORKING_DAY.search(days)
    if match is None:
        return ()
    word = match[1]
    warning = Message(
        t"{word} counts working days here, and is not a date: write `{word} working day` to"
        t" confirm that; for the date, write `{word} and last day` and add"
        t" `{Option('--on-day-off previous')}`"
    )
    return (warning,)


def _date_warning(word: str) -> str:
    advice = f"write {word} day to confirm that, or count working days instead of weekdays"
    return f"{word} is a date here, which can be a Saturday or Sunday: {advice}"


def _with_noun(text: str, noun: str) -> str:
    if "weekday" not in text.lower():  # much faster than the pattern, for every job of a node
        return text
    return _SHARES_WEEKDAY.sub(rf"\g<0> {noun}", text)
