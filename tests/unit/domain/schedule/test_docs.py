"""The examples of docs/reference/cron-dialect.md are true."""

from datetime import datetime
from pathlib import Path

import pytest

from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import parse_schedule

PAGE = Path(__file__).resolve().parents[4] / "docs" / "reference" / "cron-dialect.md"


MORE_EXAMPLES = [
    (
        "every 45 minutes from 09:30 to 11:00",
        "UTC",
        "2026-01-01T10:00+00:00",
        "2026-01-01T10:15+00:00, 2026-01-01T11:00+00:00, 2026-01-02T09:30+00:00",
    ),
    (
        "0 8 30L * *",
        "UTC",
        "2026-02-01T00:00+00:00",
        "2026-02-28T08:00+00:00, 2026-03-30T08:00+00:00",
    ),
    (
        "0 9 * * MON-FRI",
        "Europe/Stockholm",
        "2026-01-02T12:00+01:00",
        "2026-01-05T09:00+01:00, 2026-01-06T09:00+01:00",
    ),
    (
        "0 0 L * *",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-31T00:00+00:00, 2026-02-28T00:00+00:00",
    ),
    (
        "0 0 LW * *",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-30T00:00+00:00, 2026-02-27T00:00+00:00",
    ),
    (
        "0 0 15W * *",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-15T00:00+00:00, 2026-02-16T00:00+00:00",
    ),
    (
        "0 0 * * 5L",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-30T00:00+00:00, 2026-02-27T00:00+00:00",
    ),
    (
        "0 0 * * MON#2",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-12T00:00+00:00, 2026-02-09T00:00+00:00",
    ),
    ("weekly", "UTC", "2026-01-01T00:00+00:00", "2026-01-05T00:00+00:00"),
    (
        "@every 1h30m",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-01T01:30+00:00, 2026-01-01T03:00+00:00",
    ),
    (
        "0,30 2 * * *",
        "Europe/Stockholm",
        "2026-03-29T00:00+01:00",
        "2026-03-29T03:00+02:00, 2026-03-30T02:00+02:00",
    ),
    (
        "*/30 2 * * *",
        "Europe/Stockholm",
        "2026-03-29T00:00+01:00",
        "2026-03-30T02:00+02:00, 2026-03-30T02:30+02:00",
    ),
    ("30 1 * * *", "America/New_York", "2025-11-02T01:15-05:00", "2025-11-03T01:30-05:00"),
    (
        "*/20 * * * *",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-01T00:20+00:00, 2026-01-01T00:40+00:00, 2026-01-01T01:00+00:00",
    ),
    (
        "5/20 * * * *",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-01T00:05+00:00, 2026-01-01T00:25+00:00, 2026-01-01T00:45+00:00",
    ),
    (
        "5-5/20 * * * *",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-01T00:05+00:00, 2026-01-01T01:05+00:00",
    ),
    (
        "*/60 * * * *",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-01T01:00+00:00, 2026-01-01T02:00+00:00",
    ),
    ("30 0 12 * * *", "UTC", "2026-01-01T00:00+00:00", "2026-01-01T12:00:30+00:00"),
    ("0 0 12 1 1 ? 2028", "UTC", "2026-01-01T00:00+00:00", "2028-01-01T12:00+00:00"),
    (
        "0 9 * * 5-7",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-02T09:00+00:00, 2026-01-03T09:00+00:00, 2026-01-04T09:00+00:00",
    ),
    (
        "0 0 13 * */5",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-02-13T00:00+00:00, 2026-03-13T00:00+00:00, 2026-09-13T00:00+00:00",
    ),
    (
        "0 0 L-2 * *",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-29T00:00+00:00, 2026-02-26T00:00+00:00",
    ),
    ("0 0 29 2 *", "UTC", "2096-03-01T00:00+00:00", "2104-02-29T00:00+00:00"),
    ("@weekly", "UTC", "2026-01-01T00:00+00:00", "2026-01-04T00:00+00:00"),
    (
        "every 10 seconds",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-01T00:00:10+00:00, 2026-01-01T00:00:20+00:00",
    ),
    (
        "times 02:00,14:30:15",
        "UTC",
        "2026-01-01T00:00+00:00",
        "2026-01-01T02:00+00:00, 2026-01-01T14:30:15+00:00, 2026-01-02T02:00+00:00",
    ),
    (
        "monday at 10:00PM",
        "Europe/Stockholm",
        "2026-01-01T00:00+01:00",
        "2026-01-05T22:00+01:00, 2026-01-12T22:00+01:00",
    ),
    (
        "CRON_TZ=Asia/Tokyo 0 9 * * *",
        "Europe/Stockholm",
        "2026-01-01T01:00+01:00",
        "2026-01-02T09:00+09:00",
    ),
    (
        "@at 2026-03-29T02:30",
        "Europe/Stockholm",
        "2026-01-01T00:00+01:00",
        "2026-03-29T03:00+02:00",
    ),
    (
        "0 */2 * * *",
        "Australia/Lord_Howe",
        "2024-04-07T00:30+11:00",
        "2024-04-07T02:00+10:30, 2024-04-07T04:00+10:30",
    ),
    (
        "0 3 * * *",
        "Pacific/Chatham",
        "2024-09-29T00:00+12:45",
        "2024-09-29T03:45+13:45, 2024-09-30T03:00+13:45",
    ),
    (
        "0 12 * * *",
        "Pacific/Apia",
        "2011-12-29T13:00-10:00",
        "2011-12-31T00:00+14:00, 2011-12-31T12:00+14:00",
    ),
]
REFUSED = [
    ("0 0 30 2 *", 4),
    ("0 0 0 29 2 * 2027", 6),
    ("22-2 * * * *", 3),
    ("0 0 * * FRI-MON", 12),
    ("*/5/2 * * * *", 2),
    ("1,,2 * * * *", 2),
    ("5x * * * *", 1),
    ("0 0 * * 1#9", 10),
    ("@Daily", 0),
    ("@reboot", 0),
    ("@every 1d", 8),
    ("@every 0s", 7),
    ("@every 0.5s", 7),
    ("TZ=0", 4),
    ("munday at 10:00", 0),
]
"""Texts that can't be a schedule, and the position of the error."""


def examples():
    """Return the cells of the table of examples, without its head."""
    part = PAGE.read_text(encoding="utf-8").split("\n## Examples\n")[1]
    return [line.split(" | ") for line in part.splitlines() if line.startswith("`")]


@pytest.mark.parametrize(("text", "zone", "after", "slots"), [*examples(), *MORE_EXAMPLES])
def test_examples(text, zone, after, slots):
    expected = [datetime.fromisoformat(one) for one in slots.split(", ")]
    found = parse_schedule(text.strip("`"), zone).slots(
        datetime.fromisoformat(after), len(expected)
    )
    assert [one.isoformat() for one in found] == [one.isoformat() for one in expected]


@pytest.mark.parametrize(("text", "position"), REFUSED)
def test_refused(text, position):
    with pytest.raises(ScheduleError) as caught:
        parse_schedule(text)
    assert caught.value.position == position
    assert caught.value.hint
