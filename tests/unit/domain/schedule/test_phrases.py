"""Schedules as people say them, and as Everbell describes them."""

import re
from pathlib import Path

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import parse_schedule

ZONE = "Europe/Berlin"
BEFORE_CHANGES_US = (1_774_735_200_000_000, 1_792_879_200_000_000)
"""22:00 UTC on the days before the clock changes of 2026."""
PAGE = (Path(__file__).parents[4] / "docs/reference/cron-dialect.md").read_text()
TABLE = PAGE.partition("phrase | cron\n--- | ---\n")[2].partition("\n\n")[0]
DOCUMENTED = [
    (phrase, cron)
    for *phrases, cron in (re.findall("`(.+?)`", row) for row in TABLE.splitlines())
    for phrase in phrases
]


def slots(text):
    schedule = parse_schedule(text, ZONE)
    return [schedule.slots_us(after_us, 60) for after_us in BEFORE_CHANGES_US]


@pytest.mark.parametrize(
    ("phrase", "cron"),
    [
        *DOCUMENTED,
        ("Every  Day at midnight", "0 0 * * *"),
        ("every day at 02:00 and 14:30:15", "times 02:00,14:30:15"),
        ("on Mondays and Fridays at 6:30 PM", "30 18 * * 1,5"),
        ("fri-mon at 12am", "0 0 * * 5,6,0,1"),
        ("monthly on the 15th at 09:00", "0 9 15 * *"),
        ("every year on March 3rd at 09:00", "0 9 3 3 *"),
        ("last friday of every month at 5pm", "0 17 * * 5L"),
        ("first weekday of the month at 08:00", "0 8 1W * *"),
        ("hourly at :05 on weekdays", "5 * * * 1-5"),
        ("every 1 hour 30 minutes", "@every 90m"),
        ("CRON_TZ=Asia/Tokyo every day at 02:00", "CRON_TZ=Asia/Tokyo 0 2 * * *"),
    ],
)
def test_a_phrase_has_the_slots_of_its_cron_expression(phrase, cron):
    assert slots(phrase) == slots(cron)


@pytest.mark.parametrize(
    "text",
    [
        "every day at 9",
        "every weekday",
        "at 09:00",
        "every 367 days at 09:00",
        "every week at 09:00",
        "every month at 09:00",
        "every other Monday at 09:00",
        "every Monday at midnight",
        "every day at 1:30 and 5pm",
        "every hour at 15",
        "every hour on weekdays",
        "every 5 hours at :30",
        "every 0 hours at :30",
        "every 10 minutes at :05",
        "every 10 minutes, 9:00 to 5:00",
        "every 10 minutes, 09:00 to 09:05",
        "the 1st and 3rd Monday of the month at 09:00",
        "last day of the month",
        "the 30th of February at 09:00",
    ],
)
def test_what_would_be_a_guess_is_refused_with_an_example(text):
    with pytest.raises(ScheduleError) as refused:
        parse_schedule(text)
    assert "write " in refused.value.hint
    assert 0 <= refused.value.position <= len(text)


@pytest.mark.parametrize("text", ["every hour", "every day", "every 4 hours", "every 10 minutes"])
def test_intervals_still_count_from_their_anchor(text):
    assert parse_schedule(text, anchor_us=7_000_000).next_us(0) % 60_000_000 == 7_000_000


def some(low, high, most):
    values = st.sets(st.integers(low, high), min_size=1, max_size=most)
    return values.map(lambda it: ",".join(map(str, sorted(it))))


def span(low, high):
    return st.integers(low, high - 1).flatmap(
        lambda first: st.integers(first + 1, high).map(lambda last: f"{first}-{last}")
    )


ANY = st.just("*")
TIMES = st.one_of(
    st.tuples(some(0, 59, 2), some(0, 23, 3) | span(1, 22) | ANY),
    st.tuples(some(0, 59, 2), st.sampled_from(["*/2", "*/3", "*/4", "*/6", "*/12"])),
    st.tuples(st.sampled_from(["*", "*/5", "*/15"]), span(3, 22)),
)
MONTHS = ANY | some(1, 12, 3)
DAYS = st.one_of(
    st.tuples(ANY, MONTHS, ANY | some(0, 7, 5) | span(0, 6) | st.sampled_from(["5L", "1#1,1#3"])),
    st.tuples(some(1, 28, 4) | span(1, 28) | st.sampled_from(["L", "LW", "15,L"]), MONTHS, ANY),
)


@given(TIMES, DAYS)
def test_the_description_of_a_common_schedule_parses_to_the_same_slots(times, days):
    cron = " ".join((*times, *days))
    words = parse_schedule(cron, ZONE).describe().removesuffix(f" ({ZONE})")
    # No phrase has an offset, and a bare "every 20 minutes" is an interval.
    assume(not re.search(r", from (minute|hour) |^every \d+ minutes$", words))
    assert slots(words) == slots(cron), words


@pytest.mark.parametrize(
    ("days", "field"),
    [
        ("the first and last weekday", "1W,LW"),
        ("the Last and the 1st  Weekday", "1W,LW"),
        ("1st, last weekday", "1W,LW"),
        ("the first day and last weekday", "1,LW"),
        ("the 1st to 5th and last weekday", "1-5,LW"),
        ("the last weekday and the 1st", "1,LW"),
        ("the 15th day and last weekday", "15,LW"),
    ],
)
def test_first_and_last_share_the_word_weekday(days, field):
    phrase = f"{days} of the month at 09:00"
    assert slots(phrase) == slots(f"0 9 {field} * *")
    assert slots(f"every hour at :15 on {days} of the month") == slots(f"15 * {field} * *")
    assert parse_schedule(phrase).lint() == []


@pytest.mark.parametrize("days", ["second and last", "15th and last"])
def test_another_ordinal_before_a_weekday_is_a_date_with_a_warning(days):
    [warning] = parse_schedule(f"the {days} weekday of the month at 09:00").lint()
    assert "is a date here" in warning


@pytest.mark.parametrize("noun", ["weekend day", "weekend", "Monday", "weekdays"])
def test_first_and_last_with_another_noun_is_refused(noun):
    with pytest.raises(ScheduleError):
        parse_schedule(f"the first and last {noun} of the month at 09:00")


@pytest.mark.parametrize(
    ("days", "dates"),
    [
        ("first, 15th and last", ["first", "15th"]),
        ("10th, the 20th, and the last", ["10th", "20th"]),
        ("1st, 2nd and last", ["1st", "2nd"]),
        ("15th, first and last", ["15th"]),
        ("1st to 5th, 15th and last", ["15th"]),
    ],
)
def test_each_ordinal_that_stays_a_date_gets_a_warning(days, dates):
    warnings = parse_schedule(f"the {days} weekday of the month at 09:00").lint()
    assert [warning.split()[0] for warning in warnings] == dates
