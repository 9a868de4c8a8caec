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
from everbell.domain.schedule.edit_gap import Edit
from support.schedules.schedule_texts import ADDED

pytestmark = pytest.mark.slow

SEC = 1_000_000
HOUR = 3600 * SEC
DAY = 24 * HOUR
LONG_AGO = 0


def us(text):
    at = datetime.fromisoformat(text)
    at = at if at.tzinfo else at.replace(tzinfo=UTC)
    return int(at.timestamp()) * SEC


def times(slots_us):
    return [datetime.fromtimestamp(at / SEC, UTC).strftime("%m-%d %H:%M") for at in slots_us]


def gap_of(old, new, now_us, created_us=LONG_AGO):
    """Return the edit gap of a job that has run each slot since its creation."""
    edit = Edit(old, new, now_us)
    if old is None or new is None or not edit.may_matter():
        return None
    last_us = old.previous_us(now_us + 1)
    ran_us = last_us if last_us > created_us else None
    return edit.doubled(ran_us) or edit.missed(ran_us, created_us)


def compare(before, after, now="2026-05-06T12:00", days=7, created_us=LONG_AGO):
    """Compare two schedules, given as strings. None = the job doesn't exist."""
    now_us = us(now)
    old, new = (None if text is None else parse_schedule(text) for text in (before, after))
    return moves(old, new, now_us, now_us + days * DAY, gap_of(old, new, now_us, created_us))


def test_equal_schedules_in_other_words_move_nothing():
    diff = compare("0 2 * * *", "0 2 * * 0-6")

    assert diff.gone == 0
    assert diff.new == 0
    assert diff.kept == 7
    assert diff.edit_gap is None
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
    assert diff.edit_gap is None


def test_an_edit_after_the_new_time_and_before_the_old_misses_a_day():
    gap = compare("0 2 * * *", "30 0 * * *", now="2026-05-06T01:00").edit_gap

    assert gap.kind == "missed"
    assert gap.last_us == us("2026-05-05T02:00")
    assert gap.next_us == us("2026-05-07T00:30")
    assert times(gap.slots_us) == ["05-06 00:30"]


def test_an_edit_between_the_old_time_and_the_new_doubles_a_day():
    gap = compare("0 2 * * *", "0 4 * * *", now="2026-05-06T03:00").edit_gap

    assert gap.kind == "doubled"
    assert gap.last_us == us("2026-05-06T02:00")
    assert gap.next_us == us("2026-05-06T04:00")
    assert times(gap.slots_us) == ["05-06 04:00"]


@pytest.mark.parametrize("now", ["2026-05-06T01:00", "2026-05-06T05:00"])
def test_an_edit_before_both_times_or_after_both_neither_misses_nor_doubles(now):
    assert compare("0 2 * * *", "0 4 * * *", now=now).edit_gap is None


@pytest.mark.parametrize(
    ("before", "after"), [("* * * * *", "0 * * * *"), ("0 * * * *", "* * * * *")]
)
def test_a_change_between_minutely_and_hourly_neither_misses_nor_doubles(before, after):
    assert compare(before, after, now="2026-05-06T10:30:30").edit_gap is None


def test_a_slot_from_before_the_job_was_created_is_not_doubled():
    created_us = us("2026-05-06T02:30")

    diff = compare("0 2 * * *", "0 4 * * *", now="2026-05-06T03:00", created_us=created_us)

    assert diff.edit_gap is None


def test_the_last_slot_of_all_is_missed_when_the_new_schedule_is_over():
    gap = compare("0 2 * * *", "@at 2026-05-06T00:30", now="2026-05-06T01:00").edit_gap

    assert gap.kind == "missed"
    assert gap.next_us is None


def test_a_slot_at_the_moment_of_the_edit_is_not_missed():
    assert compare("0 2 * * *", "0 2 * * *", now="2026-05-06T02:00").edit_gap is None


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
def test_the_counts_and_the_gap_of_any_edit_match_the_slots_of_both_schedules(before, after, now):
    old, new = (parse_schedule(text, start_us=0) for text in (before, after))

    diff = moves(old, new, now, now + DAY, gap_of(old, new, now))

    # Each slot is counted as kept, gone or new.
    old_slots = set(old.slots_us(now, SLOTS_MAX + 1, diff.until_us))
    new_slots = set(new.slots_us(now, SLOTS_MAX + 1, diff.until_us))
    assert diff.kept == len(old_slots & new_slots)
    assert diff.gone == len(old_slots - new_slots)
    assert diff.new == len(new_slots - old_slots)

    # A gap needs a real change. It is a miss if the next run comes later, and else a double.
    if gap := diff.edit_gap:
        assert before != after
        is_next_run_later = new.next_us(now) > old.next_us(now)
        assert gap.kind == ("missed" if is_next_run_later else "doubled")
        for slot in gap.slots_us:
            assert new.next_us(slot - 1) == slot, "not a slot of the new schedule"


# The last three fields of a cron expression.
SOME_DAYS = ["* * 1-5", "* * 2,4", "* * 6,0", "1,2,15 * *"]
EVERY_DAY = "* * *"
MIDNIGHTS_OF_2026 = range(us("2026-01-01T00:00"), us("2027-01-01T00:00"), DAY)


def count_slots(schedule, after_us, until_us):
    return len(schedule.slots_us(after_us, 9, until_us))  # no schedule here has 9 in a day


@pytest.mark.parametrize("days", [EVERY_DAY, *SOME_DAYS])
@pytest.mark.parametrize(
    "change_of_hours",
    ["9 to 6", "6 to 9", "5 to 6", "9 to 10",
     "9,17 to 6,17", "9,11 to 6,11", "9,10 to 5,6", "6,17 to 9,17"],
)  # fmt: skip
def test_the_gap_of_an_edit_at_0700_is_what_that_day_runs_too_much_or_too_little(
    days, change_of_hours
):
    old, new = (parse_schedule(f"0 {hours} {days}") for hours in change_of_hours.split(" to "))
    for midnight in MIDNIGHTS_OF_2026:
        now = midnight + 7 * HOUR
        actual_runs = count_slots(old, midnight, now) + count_slots(new, now, midnight + DAY)
        intended_runs = count_slots(new, midnight, midnight + DAY)

        gap = gap_of(old, new, now)

        if actual_runs == intended_runs:
            assert gap is None, times([now])
        else:
            assert gap is not None, times([now])
            assert gap.kind == ("doubled" if actual_runs > intended_runs else "missed")
            assert len(gap.slots_us) == abs(actual_runs - intended_runs)


@pytest.mark.parametrize("days", SOME_DAYS)
@pytest.mark.parametrize("hour", [6, 9, 10, 23])
def test_an_edit_on_a_day_that_it_removes_misses_no_run(days, hour):
    old = parse_schedule("0 9 * * *")
    new = parse_schedule(f"0 {hour} {days}")
    removed_days = [day for day in MIDNIGHTS_OF_2026 if count_slots(new, day, day + DAY) == 0]

    for midnight in removed_days:
        assert gap_of(old, new, midnight + 7 * HOUR) is None, times([midnight])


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
