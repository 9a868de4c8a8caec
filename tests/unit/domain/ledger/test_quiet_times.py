"""Quiet windows lie between the runs of all jobs. The week begins on Monday, 4 January 2027."""

from datetime import UTC, datetime

import pytest

from everbell.domain.ledger.quiet_times import Usage, quiet_windows
from everbell.domain.schedule import parse_schedule
from everbell.domain.times import MINUTE_US, US

MONDAY_US = int(datetime(2027, 1, 4, tzinfo=UTC).timestamp()) * US


def usage(schedule, minutes=0, job_id=1):
    return Usage(job_id, parse_schedule(schedule, "UTC"), 0, minutes * MINUTE_US)


def shown(windows):
    return [
        " to ".join(f"{datetime.fromtimestamp(at_us / US, UTC):%a %H:%M}" for at_us in window)
        for window in windows
    ]


def test_a_window_begins_when_the_slowest_run_has_ended():
    usages = [usage("0 2 * * *", 5), usage("0 2 * * *", 40), usage("0 6 * * *")]

    windows = quiet_windows(usages, MONDAY_US)

    assert shown(windows.day) == [
        "Mon 06:01 to Tue 00:00",
        "Mon 02:40 to Mon 06:00",
        "Mon 00:00 to Mon 02:00",
    ]


def test_a_run_that_began_yesterday_counts():
    windows = quiet_windows([usage("0 23 * * *", 90)], MONDAY_US)

    assert shown(windows.day) == ["Mon 00:30 to Mon 23:00"]


def test_a_job_that_starts_every_minute_during_office_hours_leaves_the_weekend():
    windows = quiet_windows([usage("* 9-16 * * 1-5")], MONDAY_US)

    assert shown(windows.week)[0] == "Fri 17:00 to Mon 00:00"


@pytest.mark.parametrize(
    ("schedule", "is_left_out"),
    [("* * * * * *", True), ("*/5 * * * *", True), ("*/10 * * * *", False), ("1 * * * *", False)],
)
def test_only_a_job_that_starts_every_five_minutes_is_left_out(schedule, is_left_out):
    windows = quiet_windows([usage(schedule)], MONDAY_US)

    assert bool(windows.frequent_ids) == is_left_out
