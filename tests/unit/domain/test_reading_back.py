"""What Everbell writes as a duration, a time or a crontab's schedule reads back the same."""

from zoneinfo import ZoneInfo

import pytest
from hypothesis import assume, example, given
from hypothesis import strategies as st

from everbell.compat.crontab.export import crontab_text, refusal
from everbell.compat.crontab.model import Source
from everbell.compat.crontab.parse import parse_crontab
from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import parse_schedule
from everbell.domain.times import US, duration_text, iso, parse_duration, parse_time, time_text

DURATIONS_US = st.integers(0, 3650 * 86_400 * US)
TIMES_US = st.integers(0, 7_000_000_000 * US)
NOW_US = 1_800_000_000 * US


@given(DURATIONS_US)
@example(1)
@example(1_001_000)
@example(123_456_789)
def test_a_duration(duration_us):
    text = duration_text(duration_us / US)
    assert round(parse_duration(text) * US) == duration_us
    assert parse_time(f"in {text}", NOW_US) == NOW_US + duration_us


@given(DURATIONS_US.filter(lambda duration_us: duration_us >= US))
def test_an_interval(duration_us):
    schedule = parse_schedule(f"@every {duration_text(duration_us / US, days=False)}")
    assert schedule.next_us(0) == duration_us


@pytest.mark.parametrize(("given", "written"), [("16.1d", "16d2h24m"), ("0.01ms", "0.00001s")])
def test_a_duration_with_a_fraction(given, written):
    assert duration_text(parse_duration(given)) == written


@given(TIMES_US, st.sampled_from(["UTC", "Europe/Berlin", "Australia/Lord_Howe"]))
def test_a_time(at_us, zone):
    assert parse_time(iso(at_us), None, ZoneInfo(zone)) == at_us
    assert parse_time(time_text(at_us), None, ZoneInfo(zone)) == at_us - at_us % US
    assert parse_schedule(f"@at {iso(at_us)}", zone).next_us(at_us - 1) == at_us


def field(lowest, highest, *names):
    number = st.integers(lowest, highest)
    between = st.tuples(number, number).map(lambda ends: f"{min(ends)}-{max(ends)}")
    stepped = st.builds("{}/{}".format, st.just("*") | between, st.integers(1, highest))
    part = number.map(str) | between | stepped | st.sampled_from(["*", *names])
    return st.lists(part, min_size=1, max_size=2).map(",".join)


FIELDS = st.tuples(
    field(0, 59),
    field(0, 23),
    field(1, 31, "L", "1W"),
    field(1, 12, "JAN", "jul", "mar-oct"),
    field(0, 7, "SUN", "wed", "mon-fri", "5L", "1#2"),
)


@given(
    FIELDS.map(" ".join) | st.sampled_from(["@hourly", "@midnight", "@weekly", "@yearly"]),
    st.sampled_from(["UTC", "Europe/Berlin"]),
)
def test_the_schedule_of_a_crontab(text, zone):
    action = {"kind": "command", "argv": ["true"]}
    job = {"name": "a", "schedule": text, "timezone": zone, "action": action}
    assume(not refusal(job))
    try:
        written = parse_schedule(text, zone)
    except ScheduleError:
        assume(False)
    [entry] = parse_crontab(crontab_text([job]), Source(name="exported")).entries
    read = parse_schedule(entry.schedule, entry.timezone)
    assert read.slots_us(NOW_US, 50) == written.slots_us(NOW_US, 50)
    assert read.rule() == written.rule()


@pytest.mark.parametrize(
    ("text", "is_exported"),
    [
        ("0 0 * JUL mon-fri/2", True),
        ("*/5 1-3,7 * * 0", True),
        ("0 0 * * 5l", False),
        ("0 0 * * FRIL,MON", False),
        ("0 0 * * h", False),
        ("4/5 * * * *", False),
    ],
)
def test_only_standard_fields_are_exported(text, is_exported):
    job = {"name": "a", "schedule": text, "action": {"kind": "command", "argv": ["true"]}}
    assert (not refusal(job)) == is_exported
