"""A hint keeps the whole meaning of a phrase, or offers no schedule.

Phrases are composed of parts whose times follow from the calendar alone.
"""

import re
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from itertools import chain, product
from typing import NamedTuple

from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import parse_schedule

# These days include a weekend, a holiday, and the end and start of a quarter.
FIRST = datetime(2027, 3, 26, tzinfo=UTC)
HALF_HOURS = [FIRST + timedelta(minutes=30 * step) for step in range(48 * 11)]
HOLIDAY = date(2027, 3, 29)
LIMIT = date(2027, 3, 30)


class Part(NamedTuple):
    words: str
    allows: Callable[[datetime], bool]


def hour(at):
    return at.hour + at.minute / 60


def is_weekday(at):
    return at.weekday() < 5


def is_sunday(at):
    return at.weekday() == 6


DAYS = (
    Part("every day", lambda at: True),
    Part("M-F", is_weekday),
    Part("Tues & Thurs", lambda at: at.weekday() in {1, 3}),
    Part("every Monday/Thursday", lambda at: at.weekday() in {0, 3}),
    Part("every working day", is_weekday),
    Part("end of the month", lambda at: at.day == 31),
    Part("quarterly on the last day", lambda at: at.day == 31),
    Part("the last day of each quarter", lambda at: at.day == 31),
    Part("the first day of each quarter", lambda at: at.day == 1),
    Part("the last and first day of each quarter", lambda at: at.day in {31, 1}),
)
TIMES = (
    Part("at 9am", lambda at: hour(at) == 9),
    Part("at 7.30 pm", lambda at: hour(at) == 19.5),
    Part("at 3am and 3pm UTC", lambda at: hour(at) in {3, 15}),
    Part("at 9am GMT+2", lambda at: hour(at) == 7),
)
EVENINGS = (
    Part("every evening", lambda at: True),
    Part("nightly", lambda at: True),
    Part("on weekday evenings", is_weekday),
)
EVENING_TIMES = (
    Part("at 7:30", lambda at: hour(at) == 19.5),
    Part("at 22:00", lambda at: hour(at) == 22),
    Part("at 19:00 and 9:30", lambda at: hour(at) in {19, 21.5}),
)
RHYTHMS = (
    Part("every 30 minutes", lambda at: True),
    Part("every half hour", lambda at: True),
    Part("twice an hour", lambda at: True),
    Part("once an hour", lambda at: at.minute == 0),
)
SPANS = (
    Part("", lambda at: True),
    Part("between 9am and 5pm", lambda at: 9 <= hour(at) <= 17),
    Part("on weekdays 1am-5pm", lambda at: is_weekday(at) and 1 <= hour(at) <= 17),
    Part("on weekday mornings", lambda at: is_weekday(at) and at.hour < 12),
    Part("every morning", lambda at: at.hour < 12),
    Part("starting from 8am until 6pm", lambda at: 8 <= hour(at) <= 18),
)
LIMITS = (
    Part("", lambda at: True),
    Part("except weekends", is_weekday),
    Part("but not on Fridays", lambda at: at.weekday() != 4),
    Part("except bank holidays", lambda at: at.date() != HOLIDAY),
    Part("except weekends and holidays", lambda at: is_weekday(at) and at.date() != HOLIDAY),
    Part("except holidays on Sundays", lambda at: not (is_sunday(at) and at.date() == HOLIDAY)),
    Part("except 2am and 4am", lambda at: hour(at) not in {2, 4}),
    Part("except between 2am and 4am", lambda at: not 2 <= at.hour < 4),
    Part("except from 1:00 to 4pm", lambda at: not 13 <= at.hour < 16),
    Part(
        "except between 2am and 4am on Sundays", lambda at: not (is_sunday(at) and 2 <= at.hour < 4)
    ),
    Part(f"except Sundays until {LIMIT}", lambda at: not is_sunday(at) or at.date() > LIMIT),
    Part(f"starting {LIMIT}", lambda at: at.date() >= LIMIT),
    Part(f"until {LIMIT}", lambda at: at.date() <= LIMIT),
)


def microseconds(at):
    return int(at.replace(tzinfo=UTC).timestamp()) * 1_000_000


def offered_schedule(text):
    """Return the schedule that the hint for a text offers, with its options; None = none."""
    try:
        parse_schedule(text)
    except ScheduleError as error:
        hint = error.hint
    else:
        return None
    offer = re.fullmatch("write `(.*?)`(?:, with `(.*)`)?", hint)
    if offer is None:
        assert not re.search(r"`--[a-z-]+ ", hint), f"{text}: an option without its schedule"
        return None
    arguments = {"exclude": []}
    for option, value in re.findall(r"--(\S+) (\S+)", offer[2] or ""):
        if option == "exclude":
            arguments["exclude"].append(value.replace("@HOLIDAYS.ics", str(HOLIDAY)))
        elif option == "tz":
            arguments["tz"] = value
        else:
            arguments[option.replace("-at", "_us")] = microseconds(datetime.fromisoformat(value))
    return parse_schedule(offer[1], **arguments)


def compositions(limit):
    for firsts, seconds in ((DAYS, TIMES), (EVENINGS, EVENING_TIMES), (RHYTHMS, SPANS)):
        for first, second in product(firsts, seconds):
            yield first, second, limit
            yield second, first, limit
    for days, times in product(DAYS, TIMES):
        yield days, limit, times


def test_an_offered_schedule_has_the_times_of_all_parts():
    offers = 0
    for parts in chain.from_iterable(map(compositions, LIMITS)):
        text = " ".join(part.words for part in parts if part.words)
        schedule = offered_schedule(text)
        if schedule is None:
            continue
        meant = [microseconds(at) for at in HALF_HOURS if all(part.allows(at) for part in parts)]

        slots = schedule.slots_us(microseconds(FIRST) - 1, len(meant) + 1)

        assert [slot for slot in slots if slot <= microseconds(HALF_HOURS[-1])] == meant, text
        offers += 1
    assert offers > 300
