"""A schedule that a warning advises is valid, and keeps what the warning isn't about."""

import re
from datetime import UTC, datetime

import pytest

from everbell.domain.schedule import parse_schedule

EVE = datetime(2026, 1, 31, 23, 59, 59, tzinfo=UTC)


def advised(text):
    return re.findall("`([^`]+)`", " ".join(parse_schedule(text).lint()))


def slots(text, count):
    return parse_schedule(text, start_us=0).slots(EVE, count)


@pytest.mark.parametrize(
    ("day", "months"),
    [("the 29th", "every month"), ("the 31st", "every month"), ("the 29th", "February")],
)
def test_a_phrase_is_advised_words_for_short_months(day, months):
    [words] = advised(f"{day} of {months} at 07:00")

    assert slots(f"{words} of {months} at 07:00", 1) == [datetime(2026, 2, 28, 7, tzinfo=UTC)]


@pytest.mark.parametrize(
    ("text", "is_noted"),
    [
        ("* * 1 * *", True),
        ("* * * * 0", True),
        ("* * * * 1-5", False),
        ("every minute on Sunday", False),
        ("every minute from 09:00 to 17:59", False),
    ],
)
def test_every_minute_is_noted_where_it_looks_like_a_mistake(text, is_noted):
    assert ("set the minute" in " ".join(parse_schedule(text).lint())) == is_noted
