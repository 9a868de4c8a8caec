"""One way to write durations and times, wherever they are given."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from everbell.domain.times import (
    duration_text,
    iso,
    parse_duration,
    parse_job_end,
    parse_period_end,
    parse_time,
)

STOCKHOLM = ZoneInfo("Europe/Stockholm")
NOW = datetime(2026, 3, 28, 20, 0, tzinfo=UTC)  # 21:00 in Stockholm; clocks go forward that night


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("30s", 30), ("30", 30), (30, 30), (1.5, 1.5), ("5m", 300), ("1h30m", 5400),
        ("1.5h", 5400), ("500ms", 0.5), ("2d", 172_800), ("1w", 604_800), ("5 minutes", 300),
        ("5min", 300), ("5sec", 5), ("1 hour 30 minutes", 5400), ("1 hour and 30 min", 5400),
        ("1 Day, 2 hrs", 93_600), (" 90 s ", 90), (0, 0),
    ],
)  # fmt: skip
def test_durations(text, seconds):
    assert parse_duration(text) == seconds


@pytest.mark.parametrize(
    "text", ["", "soon", "5x", "5 m 3", "m", "-5s", "1h-30m", True, float("nan"), "9" * 100, "²s"]
)
def test_what_is_not_a_duration(text):
    with pytest.raises(ValueError, match="not a duration"):
        parse_duration(text)


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0, "0s"), (0.5, "0.5s"), (90, "1m30s"), (3600, "1h"), (604_800, "7d"), (5400, "1h30m")],
)
def test_durations_are_written_as_they_are_read(seconds, text):
    assert duration_text(seconds) == text
    assert parse_duration(text) == seconds


def at(text, **options):
    found = parse_time(text, int(NOW.timestamp()) * 1_000_000, STOCKHOLM, **options)
    return datetime.fromtimestamp(found / 1e6, STOCKHOLM).isoformat()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("2026-03-29T01:00:00Z", "2026-03-29T03:00:00+02:00"),
        ("2026-03-29T01:00", "2026-03-29T01:00:00+01:00"),
        ("2026-03-29 04:00", "2026-03-29T04:00:00+02:00"),
        ("2026-04-01", "2026-04-01T00:00:00+02:00"),
        ("now", "2026-03-28T21:00:00+01:00"),
        ("2h ago", "2026-03-28T19:00:00+01:00"),
        ("90 minutes ago", "2026-03-28T19:30:00+01:00"),
        ("in 2h", "2026-03-28T23:00:00+01:00"),
        ("1d", "2026-03-29T22:00:00+02:00"),
        ("tomorrow 09:00", "2026-03-29T09:00:00+02:00"),
        ("Tomorrow at 9:00", "2026-03-29T09:00:00+02:00"),
        ("tomorrow 9am", "2026-03-29T09:00:00+02:00"),
        ("tomorrow at 12:30 PM", "2026-03-29T12:30:00+02:00"),
        ("12am", "2026-03-29T00:00:00+01:00"),
        ("yesterday", "2026-03-27T00:00:00+01:00"),
        ("today 23:15:10", "2026-03-28T23:15:10+01:00"),
        ("noon", "2026-03-29T12:00:00+02:00"),
        ("tomorrow noon", "2026-03-29T12:00:00+02:00"),
        ("friday 18:00", "2026-04-03T18:00:00+02:00"),
        ("Sat at 10pm", "2026-03-28T22:00:00+01:00"),
        ("saturday noon", "2026-04-04T12:00:00+02:00"),
        ("now + 5 minutes", "2026-03-28T21:05:00+01:00"),
        ("now-2h", "2026-03-28T19:00:00+01:00"),
        ("23:00", "2026-03-28T23:00:00+01:00"),
        ("09:00", "2026-03-29T09:00:00+02:00"),
    ],
)
def test_times(text, expected):
    assert at(text) == expected


def test_a_time_of_day_may_mean_the_last_one():
    assert at("09:00", past=True) == "2026-03-28T09:00:00+01:00"
    assert at("23:00", past=True) == "2026-03-27T23:00:00+01:00"
    assert at("friday 18:00", past=True) == "2026-03-27T18:00:00+01:00"
    assert at("saturday", past=True) == "2026-03-28T00:00:00+01:00"
    assert at("saturday 22:00", past=True) == "2026-03-21T22:00:00+01:00"
    assert at("now + 1h", past=True) == "2026-03-28T22:00:00+01:00"


@pytest.mark.parametrize(
    "text", ["", "soon", "20", "2026-13-01", "friday soon", "now + 5", "x" * 100]
)
def test_what_is_not_a_time(text):
    with pytest.raises(ValueError, match=r"is not a time|time of day"):
        at(text)


def test_without_a_zone_or_an_instant_only_what_is_certain_is_read():
    assert parse_time("2026-04-01", None) == 1_775_001_600_000_000
    for text in ("2026-04-01T10:00", "tomorrow 10:00"):
        with pytest.raises(ValueError, match="has no zone"):
            parse_time(text, 1)
    with pytest.raises(ValueError, match="counts from now"):
        parse_time("2h", None, STOCKHOLM)


@pytest.mark.parametrize(
    ("start", "end", "expected"),
    [
        ("", "23:59", "2026-03-28 23:59"),
        ("", "noon", "2026-03-28 12:00"),
        ("", " 11PM", "2026-03-28 23:00"),
        ("yesterday", "23:59", "2026-03-28 23:59"),
        ("today", "23:59", "2026-03-28 23:59"),
        ("08:00", "23:59", "2026-03-28 23:59"),
        ("22:00", "23:00", "2026-03-27 23:00"),
        ("22:00", "06:00", "2026-03-28 06:00"),
        ("monday", "friday", "2026-03-27 23:59"),
        ("monday", "sunday", "2026-03-29 23:59"),
        ("1h", "09:00", "2026-03-28 09:00"),
        ("2d", "1h", "2026-03-28 20:00"),
        ("2d", "yesterday 23:59", "2026-03-27 23:59"),
    ],
)
def test_the_end_of_a_period_that_looks_back(start, end, expected):
    end_us = parse_period_end(end, int(NOW.timestamp()) * 1_000_000, STOCKHOLM, start)
    assert f"{datetime.fromtimestamp(end_us / 1e6, STOCKHOLM):%Y-%m-%d %H:%M}" == expected


@pytest.mark.parametrize(
    ("text", "end"),
    [
        ("friday", "2026-03-27T23:59:59+01:00"),
        ("tomorrow", "2026-03-28T23:59:59+01:00"),
        ("2026-03-29", "2026-03-29T23:59:59+02:00"),
        ("2026-03-29T00:00", "2026-03-29T00:00:00+01:00"),
    ],
)
def test_a_day_as_the_end_of_a_job_is_included(text, end):
    friday_noon_us = int(datetime.fromisoformat("2026-03-27T12:00+01:00").timestamp()) * 1_000_000

    end_us = parse_job_end(text, friday_noon_us, ZoneInfo("Europe/Berlin"))

    assert end_us == int(datetime.fromisoformat(end).timestamp()) * 1_000_000


@pytest.mark.parametrize("text", ["99999999999999d ago", "in 99999999999999d", "now + 9999999w"])
def test_a_time_outside_the_calendar_is_refused(text):
    with pytest.raises(ValueError, match="is too far from now"):
        parse_time(text, 0)


def test_a_day_after_the_calendar_s_last_one_is_refused():
    last_day_us = parse_time("9999-12-31", None)

    with pytest.raises(ValueError, match="is too far from now"):
        parse_time("tomorrow", last_day_us, UTC)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("0001-01-01T00:00+14:00", "0001-01-01T00:00:00Z"),
        ("9999-12-31T23:59-12:00", "9999-12-31T23:59:59.999999Z"),
    ],
)
def test_a_zone_does_not_move_a_time_out_of_the_calendar(text, expected):
    assert iso(parse_time(text, None)) == expected
