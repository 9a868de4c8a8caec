"""Even steps are described as a rhythm, however they are written."""

import re
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.domain.schedule import parse_schedule

SPANS = {"second": 60, "minute": 60, "hour": 24}
MIDNIGHT = datetime(2026, 8, 1, tzinfo=UTC)
RHYTHM = re.compile(r"every (\d+) (second|minute|hour)s(?:.*?, from \2 (\d+))?")


def schedule_with(unit, field, key=""):
    """Return a schedule that has ``field`` for one unit, and is due once for each value."""
    forms = {"second": "{} * * * * *", "minute": "{} * * * *", "hour": "30 {} * * *"}
    return parse_schedule(forms[unit].format(field), hash_key=key)


def assert_true_of_slots(schedule):
    """Check a rhythm in the words against the slots, also where the clock starts again."""
    words = schedule.describe()
    for step, unit, first in RHYTHM.findall(words):
        expected = set(range(int(first or 0), SPANS[unit], int(step)))
        slots = schedule.slots(MIDNIGHT, 2 * SPANS[unit])
        assert {getattr(slot, unit) for slot in slots} == expected, words
        assert SPANS[unit] % int(step) == 0, words


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("4/5 * * * * *", "every 5 seconds, from second 4"),
        ("3,23,43 * * * *", "every 20 minutes, from minute 3"),
        ("0,20,40 * * * *", "every 20 minutes"),
        ("2/10 9-17 * * 1-5", "every 10 minutes, from minute 2, 09:00 to 17:59, Monday to Friday"),
        ("30 1/4 * * *", "every 4 hours at :30, from hour 1"),
        ("0 1/6 * * *", "every day at 01:00, 07:00, 13:00 and 19:00"),
        ("2/5 1/2 * * *", "every 5 minutes, from minute 2, of every 2 hours, from hour 1"),
        ("*/5 9-17/4 * * *", "every 5 minutes of the hours 9, 13 and 17"),
        ("20,30,40,50 * * * *", "every hour at :20, :30, :40 and :50"),
    ],
)
def test_words(text, words):
    assert parse_schedule(text).describe() == f"{words} (UTC)"


@given(st.sampled_from(list(SPANS)), st.data())
def test_each_spelling_of_even_steps_has_the_same_true_words(unit, data):
    span = SPANS[unit]
    longest = 4 if unit == "hour" else 30  # a few hours are listed as times of the day
    step = data.draw(st.sampled_from([n for n in range(2, longest + 1) if span % n == 0]))
    hashed = schedule_with(unit, f"H/{step}", key=data.draw(st.text("abc", max_size=6)))
    first = getattr(hashed.slots(MIDNIGHT, 1)[0], unit) % step
    listed = ",".join(map(str, range(first, span, step)))
    words = hashed.describe()
    assert words.startswith(f"every {step} {unit}s")
    assert schedule_with(unit, listed).describe() == words
    assert schedule_with(unit, f"{first}/{step}").describe() == words
    assert_true_of_slots(hashed)


@given(st.sampled_from(list(SPANS)), st.data())
def test_no_range_with_a_step_gets_a_rhythm_that_it_lacks(unit, data):
    first = data.draw(st.integers(0, SPANS[unit] - 2))
    last = data.draw(st.integers(first + 1, SPANS[unit] - 1))
    step = data.draw(st.integers(1, last - first))
    assert_true_of_slots(schedule_with(unit, f"{first}-{last}/{step}"))
