"""Properties that hold for every text, zone and instant.

A slot is a time at which a schedule is due. Times are microseconds since 1970, so `slot - 1` is the
last instant before a slot. `slots_us(at, 8)` returns up to eight slots after `at`. In a schedule,
`H` is a value that is chosen by a hash of `hash_key`, to spread jobs.
"""

from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import parse_schedule
from support.effort import EFFORT
from support.schedules.schedule_texts import ADDED

pytestmark = pytest.mark.slow

US = 1_000_000
LOW = -(10**9) * US  # in 1938
HIGH = 7 * 10**9 * US  # in 2191
NEW_YEAR_2026 = datetime(2026, 1, 1, tzinfo=UTC)

number = st.integers(0, 59).map(str)
item = st.one_of(
    st.just("*"),
    number,
    st.builds("*/{}".format, st.integers(1, 70)),
    st.builds("{}/{}".format, st.integers(0, 23), st.integers(1, 30)),
    st.builds("{}-{}".format, st.integers(0, 12), st.integers(12, 23)),
    st.sampled_from(["H", "H/7", "H(2-9)", "~", "3~9"]),
)
day = st.sampled_from(["*", "?", "1", "L", "LW", "15W", "L-3", "31", "*/2", "1-7", "29,30", "30L"])
weekday = st.sampled_from(["*", "?", "MON", "1-5", "7", "5L", "2#3", "*/2", "SAT,SUN", "fri#5"])
month = st.sampled_from(["*", "2", "JAN-MAR", "*/3", "11,12"])
year = st.sampled_from(["", "", "", " *", " 2028/4", " 2020-2040"])
cron = st.builds(
    lambda s, mi, h, d, mo, w, y: f"{s} {mi} {h} {d} {mo} {w}{y}",
    item, item, item, day, month, weekday, year,
)  # fmt: skip
other = st.sampled_from(
    [
        "@every 1h30m", "@every 9600h", "every 7 seconds", "daily", "weekly", "monthly",
        "times 00:00,02:30,23:59:59", "sunday at 2:30AM", "interval 05:30", "@hourly", "@yearly",
    ]
)  # fmt: skip
added = st.one_of(st.sampled_from(ADDED), st.builds("{}; {}".format, cron, st.sampled_from(ADDED)))
zones = st.sampled_from(
    [
        "UTC", "Europe/Stockholm", "America/New_York", "Australia/Lord_Howe", "Pacific/Chatham",
        "Pacific/Apia", "America/Havana", "Africa/Casablanca", "Asia/Kathmandu", "Africa/Monrovia",
    ]
)  # fmt: skip
instants = st.integers(LOW, HIGH)


def parse_or_discard(text, tz, **options):
    """Parse a generated text. If it is invalid, Hypothesis draws another example."""
    if "days at" in text:  # "every 4 days at 02:30" needs a day to count from
        options |= {"start_us": LOW, "first_day": 0}
    try:
        return parse_schedule(text, tz, **options)
    except ScheduleError:
        assume(False)


def assert_slots_rise_strictly_after(at, slots):
    assert slots == sorted(set(slots))
    for slot in slots:
        assert slot > at


def assert_next_and_previous_find_the_same_slots(schedule, slots):
    for slot in slots:
        assert schedule.next_us(slot - 1) == slot
    for earlier, later in pairwise(slots):
        assert schedule.previous_us(later) == earlier
        assert schedule.previous_us(earlier + 1) == earlier


def assert_no_slot_lies_between(schedule, at, first_slot):
    predecessor = schedule.previous_us(first_slot)
    assert predecessor is None or predecessor <= at


def assert_is_the_last_slot_before(schedule, at, slot):
    assert slot < at
    assert schedule.next_us(slot - 1) == slot
    successor = schedule.next_us(slot)
    assert successor is None or successor >= at


@settings(max_examples=150 * EFFORT, deadline=None)
@given(
    text=st.one_of(cron, cron, other, added),
    tz=zones,
    at=instants,
    gap=st.sampled_from(["run_after", "skip"]),
    overlap=st.sampled_from(["first", "second", "both"]),
    jitter=st.sampled_from([0.0, 0.0, 90.0]),
)
def test_searching_forward_and_backward_finds_the_same_slots(text, tz, at, gap, overlap, jitter):
    schedule = parse_or_discard(
        text, tz, dst_gap=gap, dst_overlap=overlap, jitter_s=jitter, hash_key="j", anchor_us=LOW
    )

    # Search forward. The list is empty if the schedule has ended.
    slots = schedule.slots_us(at, 8)
    assert_slots_rise_strictly_after(at, slots)
    assert_next_and_previous_find_the_same_slots(schedule, slots)
    if slots:
        assert_no_slot_lies_between(schedule, at, slots[0])

    # Search backward. There is no slot if the schedule hasn't begun.
    previous_slot = schedule.previous_us(at)
    if previous_slot is not None:
        assert_is_the_last_slot_before(schedule, at, previous_slot)


@settings(max_examples=50 * EFFORT, deadline=None)
@given(text=st.one_of(cron, other, added), tz=zones, at=instants, width=st.integers(0, 10**14))
def test_start_and_end_are_inclusive_and_cut_nothing_between_them(text, tz, at, width):
    unbounded = parse_or_discard(text, tz)
    slots = unbounded.slots_us(at - 1, 6)
    assume(slots)
    first, last = slots[0], slots[-1]
    far_future = 2 * HIGH

    # `first_day=0` keeps "every 4 days" counting from the same day as in `unbounded`.
    bounded = parse_schedule(text, tz, start_us=first, end_us=last, first_day=0)

    all_bounded_slots = bounded.slots_us(LOW, 100)
    assert all_bounded_slots[: len(slots)] == slots
    assert bounded.next_us(last) is None
    assert bounded.previous_us(first) is None
    assert bounded.previous_us(far_future) == last


@settings(max_examples=100 * EFFORT, deadline=None)
@given(text=st.text(max_size=40), tz=st.one_of(zones, st.text(max_size=10)))
def test_any_text_is_read_or_refused_with_a_position(text, tz):
    try:
        parse_schedule(text, tz).slots(NEW_YEAR_2026, 2)
    except ScheduleError as error:
        assert error.hint
        assert 0 <= error.position <= len(error.text) + 1
        assert "^" in str(error)


pieces = st.sampled_from(
    ["*", "/", "-", ",", "5", "0", "L", "W", "#", "H", "(", ")", "~", "?", " ", "@every ", "1h",
     "MON", "TZ=", "CRON_TZ=UTC", "times ", "at ", "12:00", "PM", "every ", "@at ", "99999", "\t",
     ";", "30L", "4 days ", "20 minutes ", "from ", " to ", "between ", " and "]
)  # fmt: skip


@settings(max_examples=200 * EFFORT, deadline=None)
@given(text=st.lists(pieces, max_size=14).map("".join))
def test_texts_made_of_the_dialects_own_pieces_never_crash(text):
    try:
        schedule = parse_schedule(text)
    except ScheduleError as error:
        assert error.hint
        return
    schedule.slots_us(0, 2)
    assert schedule.describe()
    schedule.lint()


def test_every_counts_from_its_anchor_without_drift():
    anchor = 1_767_225_600_123_456  # not a whole second
    step = 1_500_000
    long_before = anchor - 10**12
    billionth_slot = anchor + 10**9 * step

    schedule = parse_schedule("@every 1.5s", anchor_us=anchor)

    assert schedule.slots_us(long_before, 2) == [anchor + step, anchor + 2 * step]
    assert schedule.next_us(billionth_slot) == billionth_slot + step
    assert schedule.previous_us(anchor + step) is None, "the anchor itself is not a slot"


@pytest.mark.parametrize(
    ("text", "us"),
    [
        ("1h", 3600 * US), ("1h30m", 5400 * US), ("1m1m", 120 * US), ("1.5h", 5400 * US),
        (".5h", 1800 * US), ("1.h", 3600 * US), ("+90s", 90 * US), ("1500ms", 1_500_000),
        ("1s500us", 1_000_500), ("1s500µs", 1_000_500), ("1s500μs", 1_000_500),
        ("2000000000ns", 2 * US), ("1h0m0s", 3600 * US), ("9600h", 400 * 86_400 * US),
    ],
)  # fmt: skip
def test_every_accepts_durations_as_go_writes_them(text, us):
    assert parse_schedule(f"@every {text}").slots_us(0, 1) == [us]


def test_the_option_sub_second_allows_milliseconds_but_not_a_nanosecond():
    assert parse_schedule("@every 250ms", sub_second=True).slots_us(0, 2) == [250_000, 500_000]
    with pytest.raises(ScheduleError, match="not positive"):
        parse_schedule("@every 1ns", sub_second=True)


def first_hashed_slot(hash_key):
    schedule = parse_schedule("H(10-19) H * * *", hash_key=hash_key)
    return schedule.slots(NEW_YEAR_2026, 1)[0]


def test_hash_is_stable_spread_and_in_range():
    slots = [first_hashed_slot(f"job-{index}") for index in range(200)]

    for slot in slots:
        assert 10 <= slot.minute <= 19
    times_of_day = {(slot.hour, slot.minute) for slot in slots}
    assert len(times_of_day) > 100  # of 240: ten minutes in each of 24 hours
    assert first_hashed_slot("job-199") == slots[199]


def test_hash_with_step_keeps_the_rhythm():
    schedule = parse_schedule("H(0-29)/10 * * * *", hash_key="x")

    first, second, third = schedule.slots(NEW_YEAR_2026 - timedelta(minutes=1), 3)

    assert first.minute < 10
    assert second.minute == first.minute + 10
    assert third.minute == first.minute + 20


def test_hashed_days_exist_in_every_month():
    for index in range(100):
        schedule = parse_schedule("0 0 H * *", hash_key=f"job-{index}")

        slots = schedule.slots(NEW_YEAR_2026, 12)

        # Twelve monthly slots span eleven months, at most 337 days. A skipped month makes it 365.
        assert slots[-1] - slots[0] < timedelta(days=340)


def test_jitter_delays_all_slots_of_a_job_equally_and_by_less_than_its_width():
    plain_slots = parse_schedule("* * * * *").slots_us(0, 50)
    for index in range(20):
        schedule = parse_schedule("* * * * *", jitter_s=30, hash_key=f"j{index}")

        # Start at 30 s, after the delayed slot of minute 0, which `plain_slots` doesn't have.
        delayed_slots = schedule.slots_us(30 * US, 50)

        delay = delayed_slots[0] - plain_slots[0]
        assert 0 <= delay < 30 * US
        without_delay = [slot - delay for slot in delayed_slots]
        assert without_delay == plain_slots


def test_equal_arguments_give_equal_cached_schedules():
    first = parse_schedule("0 9 * * 1-5", "Europe/Stockholm")

    again = parse_schedule("0 9 * * 1-5", "Europe/Stockholm")
    with_unused_hash_key = parse_schedule("0 9 * * 1-5", "Europe/Stockholm", hash_key="other")
    in_another_zone = parse_schedule("0 9 * * 1-5")

    assert again is first
    assert with_unused_hash_key is first
    assert in_another_zone != first
    assert len({first, again}) == 1


def test_a_schedule_is_immutable():
    schedule = parse_schedule("0 9 * * 1-5", "Europe/Stockholm")

    with pytest.raises(AttributeError):
        schedule.text = "other"

    assert schedule.text == "0 9 * * 1-5"
    assert schedule.tz == "Europe/Stockholm"


def test_the_zone_prefix_wins():
    schedule = parse_schedule("CRON_TZ=Asia/Tokyo 0 9 * * *", "Europe/Stockholm")

    [slot] = schedule.slots(NEW_YEAR_2026, 1)

    assert schedule.tz == "Asia/Tokyo"
    assert slot.isoformat() == "2026-01-02T09:00:00+09:00"


def test_intervals_and_phrases_take_a_zone_prefix_too():
    assert parse_schedule("TZ=Asia/Tokyo @every 1h").tz == "Asia/Tokyo"
    assert parse_schedule("TZ=UTC monday at 10:00").tz == "UTC"
