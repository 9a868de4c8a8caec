"""A schedule that a warning advises is valid, and keeps what the warning isn't about."""

import re
from datetime import UTC, datetime, timedelta
from itertools import pairwise, product

import pytest

from everbell.domain.schedule import parse_schedule

EVE = datetime(2026, 1, 31, 23, 59, 59, tzinfo=UTC)


def advised(text):
    return re.findall("`([^`]+)`", " ".join(parse_schedule(text).lint()))


def slots(text, count):
    return parse_schedule(text, start_us=0).slots(EVE, count)


def test_advice_for_an_uneven_step_keeps_the_hours_and_days():
    fields = product(["*", "9-17", "9,17"], ["*", "1"], ["*", "3"], ["*", "1-5", "7", "1#2"])
    texts = [" ".join(("*/50", *rest)) for rest in fields]
    advice = {text: phrase for text in texts for phrase in advised(text)}

    assert "*/50 9-17 * * 1-5" in advice
    for text, phrase in advice.items():
        new = slots(phrase, 200)
        old_hours = {(slot.date(), slot.hour) for slot in slots(text, 500) if slot <= new[-1]}
        assert {(slot.date(), slot.hour) for slot in new} == old_hours, text
        assert new[2] - new[1] == timedelta(minutes=50)


def test_a_step_of_days_is_advised_counted_days():
    [phrase] = advised("30 7 */3 * *")

    times = slots(phrase, 30)

    assert {later - earlier for earlier, later in pairwise(times)} == {timedelta(days=3)}
    assert f"{times[0]:%H:%M}" == "07:30"


@pytest.mark.parametrize(
    "text", ["0 7 */3 6 *", "0 7 */3 * 1", "0 7,9 */3 * *", "0 7 1-9/3 * *", "0 */5 * * 1-5"]
)
def test_no_schedule_is_advised_if_it_would_lose_a_field(text):
    assert parse_schedule(text).lint()
    assert advised(text) == []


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
