"""The slots of a job before and after an edit of its schedule.

A slot is *gone* if only the old schedule has it, *new* if only the new one has it, and otherwise
*kept*. An *edit gap* is a run that is missed or doubled because of the time of day of the edit.
Unless a test says otherwise, the edit is at 2026-05-06 12:00 UTC, and seven days are compared.
"""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.diff import SHOWN_MAX, SLOTS_MAX, TOTAL_MAX, loads, moves
from support.schedules.schedule_texts import ADDED

pytestmark = pytest.mark.slow

SEC = 1_000_000
HOUR = 3600 * SEC
DAY = 24 * HOUR


def us(text):
    at = datetime.fromisoformat(text)
    at = at if at.tzinfo else at.replace(tzinfo=UTC)
    return int(at.timestamp()) * SEC


def times(slots_us):
    return [datetime.fromtimestamp(at / SEC, UTC).strftime("%m-%d %H:%M") for at in slots_us]


def compare(before, after, now="2026-05-06T12:00", days=7):
    """Compare two schedules, given as strings. None = the job doesn't exist."""
    now_us = us(now)
    old, new = (None if text is None else parse_schedule(text) for text in (before, after))
    return moves(old, new, now_us, now_us + days * DAY)


def test_equal_schedules_in_other_words_move_nothing():
    diff = compare("0 2 * * *", "0 2 * * 0-6")

    assert diff.gone == 0
    assert diff.new == 0
    assert diff.kept == 7
    assert diff.whole


def test_a_changed_hour_is_reported_slot_by_slot():
    diff = compare("0 2 * * *", "0 3 * * *", days=2)

    assert times(diff.gone_us) == ["05-07 02:00", "05-08 02:00"]
    assert times(diff.new_us) == ["05-07 03:00", "05-08 03:00"]
    assert diff.kept == 0


@pytest.mark.parametrize(
    ("before", "after", "gone", "new"),
    [
        pytest.param("0 2 * * *", None, 7, 0, id="deleted"),
        pytest.param(None, "0 2 * * *", 0, 7, id="created"),
    ],
)
def test_a_job_that_comes_or_goes_has_slots_on_one_side(before, after, gone, new):
    diff = compare(before, after)

    assert diff.gone == gone
    assert diff.new == new


def test_skipping_a_time_that_a_clock_change_omits_removes_that_slot():
    """On 29 March, Stockholm has no 02:30. By default, that slot is at 03:00."""
    now = us("2026-03-28T12:00")
    old = parse_schedule("30 2 * * *", "Europe/Stockholm")
    new = parse_schedule("30 2 * * *", "Europe/Stockholm", dst_gap="skip")

    diff = moves(old, new, now, now + 2 * DAY)

    gone_at = datetime.fromtimestamp(diff.gone_us[0] / SEC, ZoneInfo("Europe/Stockholm"))
    assert diff.gone == 1
    assert diff.new == 0
    assert diff.kept == 1
    assert gone_at.isoformat() == "2026-03-29T03:00:00+02:00"


def test_a_busy_schedule_is_compared_over_a_shorter_time_and_says_so():
    """The comparison ends after `SLOTS_MAX` slots of the old schedule. Every second one is kept."""
    diff = compare("* * * * * *", "*/2 * * * * *")

    assert not diff.whole
    assert diff.until_us < us("2026-05-07T12:00")
    assert diff.kept == SLOTS_MAX // 2
    assert diff.gone == SLOTS_MAX // 2
    assert len(diff.gone_us) == SHOWN_MAX


def test_a_comparison_ends_when_the_busier_schedule_reaches_the_given_number_of_slots():
    now = us("2026-05-06T12:00")
    hourly = parse_schedule("0 * * * *")
    half_hourly = parse_schedule("*/30 * * * *")

    diff = moves(hourly, half_hourly, now, now + 7 * DAY, most=10)

    assert not diff.whole
    assert diff.until_us == now + 5 * HOUR  # the tenth half hour
    assert diff.kept == 5
    assert diff.new == 5


SCHEDULES = st.sampled_from(
    ["* * * * *", "*/5 * * * *", "2-59/5 * * * *", "0 2 * * *", "30 0 * * 1-5", "0 0 1 * *",
     "@every 7m", "times 02:00,14:30", "0 0 29 2 *", "* * * * * *", *ADDED]
)  # fmt: skip


@given(SCHEDULES, SCHEDULES, st.integers(us("2026-01-01T00:00"), us("2027-01-01T00:00")))
def test_the_counts_of_any_edit_match_the_slots_of_both_schedules(before, after, now):
    old, new = (parse_schedule(text, start_us=0) for text in (before, after))

    diff = moves(old, new, now, now + DAY)

    # Each slot is counted as kept, gone or new.
    old_slots = set(old.slots_us(now, SLOTS_MAX + 1, diff.until_us))
    new_slots = set(new.slots_us(now, SLOTS_MAX + 1, diff.until_us))
    assert diff.kept == len(old_slots & new_slots)
    assert diff.gone == len(old_slots - new_slots)
    assert diff.new == len(new_slots - old_slots)


def test_load_counts_per_hour_and_names_the_busiest_minute():
    now = us("2026-05-06T00:00") - 1
    on_the_hour = [parse_schedule("0 * * * *")] * 3
    spread = [parse_schedule(f"{minute} * * * *") for minute in (0, 20, 40)]

    before, after = loads(on_the_hour, spread, now, now + DAY)

    assert before.per_hour == after.per_hour
    assert after.per_hour == pytest.approx(3.0)
    assert before.peak == 3
    assert after.peak == 1
    assert before.peak_us == us("2026-05-06T00:00")


def test_load_of_nothing_is_nothing():
    before, after = loads([], [], now_us=0, until_us=DAY)

    assert before.per_hour == 0.0
    assert before.peak == 0
    assert before.peak_us is None
    assert after == before


def test_both_loads_end_when_the_busiest_schedule_has_used_its_share_of_slots():
    """Up to `TOTAL_MAX` slots are counted, and each schedule may contribute an equal share."""
    sixty_minutely = [parse_schedule(f"{second} * * * * *") for second in range(60)]
    with_every_second = [parse_schedule("* * * * * *"), *sixty_minutely]
    slots_per_schedule = TOTAL_MAX // len(with_every_second)

    before, after = loads(sixty_minutely, with_every_second, now_us=0, until_us=365 * DAY)

    assert before.until_us == after.until_us
    assert after.until_us < DAY
    assert after.until_us == pytest.approx(slots_per_schedule * SEC, rel=0.01)
    assert after.per_hour == pytest.approx(2 * before.per_hour, rel=0.01)
