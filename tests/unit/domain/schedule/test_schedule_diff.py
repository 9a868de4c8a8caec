"""Fire times before and after an edit: what goes, what comes, what the moment of the edit does."""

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

HOUR = 3_600_000_000
DAY = 24 * HOUR
LONG_AGO = 0


def us(text):
    at = datetime.fromisoformat(text)
    at = at if at.tzinfo else at.replace(tzinfo=UTC)
    return int(at.timestamp()) * 1_000_000


def times(found):
    return [datetime.fromtimestamp(at / 1e6, UTC).strftime("%d %H:%M") for at in found]


def gap_of(old, new, now_us, created_us=LONG_AGO):
    """Return the gap for a job that has run each slot since its creation."""
    edit = Edit(old, new, now_us)
    if old is None or new is None or not edit.may_matter():
        return None
    last_us = old.previous_us(now_us + 1)
    ran_us = last_us if last_us > created_us else None
    return edit.doubled(ran_us) or edit.missed(ran_us, created_us)


def move(before, after, now="2026-05-06T12:00", days=7, since=LONG_AGO):
    now_us = us(now)
    old, new = (None if text is None else parse_schedule(text) for text in (before, after))
    return moves(old, new, now_us, now_us + days * DAY, gap_of(old, new, now_us, since))


def test_equal_schedules_in_other_words_move_nothing():
    found = move("0 2 * * *", "0 2 * * 0-6")
    assert found.gone == 0
    assert found.new == 0
    assert found.kept == 7
    assert found.edit_gap is None
    assert found.whole


def test_a_changed_hour_is_reported_slot_by_slot():
    found = move("0 2 * * *", "0 3 * * *", days=2)
    assert times(found.gone_us) == ["07 02:00", "08 02:00"]
    assert times(found.new_us) == ["07 03:00", "08 03:00"]
    assert found.kept == 0


@pytest.mark.parametrize("pair", [("0 2 * * *", None), (None, "0 2 * * *")])
def test_a_job_that_comes_or_goes_has_slots_on_one_side(pair):
    found = move(*pair)
    assert sorted((found.gone, found.new)) == [0, 7]
    assert found.edit_gap is None


def test_an_edit_behind_the_new_time_and_before_the_old_misses_a_day():
    found = move("0 2 * * *", "30 0 * * *", now="2026-05-06T01:00")
    assert found.edit_gap.kind == "missed"
    assert times([found.edit_gap.last_us, found.edit_gap.next_us]) == ["05 02:00", "07 00:30"]
    assert times(found.edit_gap.slots_us) == ["06 00:30"]


def test_an_edit_between_the_old_time_and_the_new_doubles_a_day():
    found = move("0 2 * * *", "0 4 * * *", now="2026-05-06T03:00")
    assert found.edit_gap.kind == "doubled"
    assert times([found.edit_gap.last_us, found.edit_gap.next_us]) == ["06 02:00", "06 04:00"]
    assert times(found.edit_gap.slots_us) == ["06 04:00"]


@pytest.mark.parametrize("now", ["2026-05-06T01:00", "2026-05-06T05:00"])
def test_an_edit_before_both_times_or_after_both_neither_misses_nor_doubles(now):
    assert move("0 2 * * *", "0 4 * * *", now=now).edit_gap is None


@pytest.mark.parametrize("pair", [("* * * * *", "0 * * * *"), ("0 * * * *", "* * * * *")])
def test_another_rhythm_neither_misses_nor_doubles(pair):
    assert move(*pair, now="2026-05-06T10:30:30").edit_gap is None


def test_slots_from_before_the_job_was_there_never_ran():
    edit = {"now": "2026-05-06T03:00", "since": us("2026-05-06T02:30")}
    assert move("0 2 * * *", "0 4 * * *", **edit).edit_gap is None


def test_the_last_slot_of_all_is_missed_when_the_new_schedule_is_over():
    found = move("0 2 * * *", "@at 2026-05-06T00:30", now="2026-05-06T01:00")
    assert found.edit_gap.kind == "missed"
    assert found.edit_gap.next_us is None


def test_a_slot_at_this_very_moment_has_run():
    assert move("0 2 * * *", "0 2 * * *", now="2026-05-06T02:00").edit_gap is None


def test_a_clock_change_in_the_window_moves_what_the_zone_moves():
    now = us("2026-03-28T12:00")
    old = parse_schedule("30 2 * * *", "Europe/Stockholm")
    new = parse_schedule("30 2 * * *", "Europe/Stockholm", dst_gap="skip")
    found = moves(old, new, now, now + 2 * DAY)
    local = datetime.fromtimestamp(found.gone_us[0] / 1e6, ZoneInfo("Europe/Stockholm"))
    assert found.gone == 1
    assert found.new == 0
    assert found.kept == 1
    assert local.isoformat() == "2026-03-29T03:00:00+02:00"


def test_a_busy_schedule_is_compared_over_a_shorter_time_and_says_so():
    found = move("* * * * * *", "*/2 * * * * *")
    assert not found.whole
    assert found.until_us < us("2026-05-06T12:00") + DAY
    assert found.kept == SLOTS_MAX // 2
    assert found.gone == SLOTS_MAX // 2
    assert len(found.gone_us) == SHOWN_MAX


TEXTS = st.sampled_from(
    ["* * * * *", "*/5 * * * *", "2-59/5 * * * *", "0 2 * * *", "30 0 * * 1-5", "0 0 1 * *",
     "@every 7m", "times 02:00,14:30", "0 0 29 2 *", "* * * * * *", *ADDED]
)  # fmt: skip


@given(TEXTS, TEXTS, st.integers(us("2026-01-01T00:00"), us("2027-01-01T00:00")))
def test_every_slot_is_kept_gone_or_new_and_the_seam_is_true(before, after, now):
    old, new = (parse_schedule(text, start_us=0) for text in (before, after))
    found = moves(old, new, now, now + DAY, gap_of(old, new, now))
    olds = set(old.slots_us(now, SLOTS_MAX + 1, found.until_us))
    news = set(new.slots_us(now, SLOTS_MAX + 1, found.until_us))
    assert found.kept == len(olds & news)
    assert found.gone == len(olds - news)
    assert found.new == len(news - olds)
    if before == after:
        assert found.edit_gap is None
    if found.edit_gap is not None:
        is_later = new.next_us(now) > old.next_us(now)
        assert is_later == (found.edit_gap.kind == "missed")
        assert all(new.next_us(slot - 1) == slot for slot in found.edit_gap.slots_us)


UNEVEN_DAYS = ["* * *", "* * 1-5", "* * 2,4", "* * 6,0", "1,2,15 * *"]
YEAR = range(us("2026-01-01T00:00"), us("2027-01-01T00:00"), DAY)


@pytest.mark.parametrize("days", UNEVEN_DAYS)
@pytest.mark.parametrize(
    "hours", ["9 6", "6 9", "5 6", "9 10", "9,17 6,17", "9,11 6,11", "9,10 5,6", "6,17 9,17"]
)
def test_on_each_day_of_a_year_the_gap_is_what_really_runs(days, hours):
    old, new = (parse_schedule(f"0 {hour} {days}") for hour in hours.split())
    for midnight in YEAR:
        now = midnight + 7 * HOUR
        ran = old.slots_us(midnight, 9, now) + new.slots_us(now, 9, midnight + DAY)
        extra = len(ran) - len(new.slots_us(midnight, 9, midnight + DAY))

        gap = gap_of(old, new, now)

        assert (gap is None) == (extra == 0), times([now])
        if gap is not None:
            assert gap.kind == ("doubled" if extra > 0 else "missed")
            assert len(gap.slots_us) == abs(extra)


@pytest.mark.parametrize("days", UNEVEN_DAYS[1:])
@pytest.mark.parametrize("hour", [6, 9, 10, 23])
def test_a_removed_day_is_not_a_lost_run(days, hour):
    old = parse_schedule("0 9 * * *")
    new = parse_schedule(f"0 {hour} {days}")
    for midnight in YEAR:
        if not new.slots_us(midnight, 1, midnight + DAY):
            assert gap_of(old, new, midnight + 7 * HOUR) is None, times([midnight])


def test_load_counts_per_hour_and_names_the_busiest_minute():
    now = us("2026-05-06T00:00") - 1
    hourly = [parse_schedule("0 * * * *")] * 3
    spread = [parse_schedule(f"{minute} * * * *") for minute in (0, 20, 40)]
    before, after = loads(hourly, spread, now, now + DAY)
    assert before.per_hour == after.per_hour
    assert after.per_hour == pytest.approx(3.0)
    assert before.peak == 3
    assert after.peak == 1
    assert before.peak_us == us("2026-05-06T00:00")


def test_load_of_nothing_is_nothing():
    before, after = loads([], [], 0, DAY)
    assert before.per_hour == 0.0
    assert before.peak == 0
    assert before.peak_us is None
    assert after == before


def test_load_is_bounded_and_both_sides_cover_the_same_time():
    many = [parse_schedule(f"{one} * * * * *") for one in range(60)]
    before, after = loads(many, [parse_schedule("* * * * * *"), *many], 0, 365 * DAY)
    assert before.until_us == after.until_us < DAY
    assert after.per_hour == pytest.approx(2 * before.per_hour, rel=0.01)
    assert TOTAL_MAX // 61 == pytest.approx(before.until_us / 1e6, rel=0.01)


def test_a_share_bounds_each_side_of_one_comparison():
    now = us("2026-05-06T12:00")
    hourly, half = parse_schedule("0 * * * *"), parse_schedule("*/30 * * * *")
    found = moves(hourly, half, now, now + 7 * DAY, LONG_AGO, most=10)
    assert not found.whole
    assert found.kept == 5
    assert found.new == 5
    assert found.until_us == now + 5 * HOUR
