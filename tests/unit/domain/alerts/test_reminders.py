"""When an alert's daily reminder is due."""

from datetime import datetime, timedelta

import pytest

from everbell.domain.alerts.reminders import latest_reminder
from everbell.domain.times import US
from support.virtual.engine_bench import make_job

ALERT = make_job(timezone="Europe/Berlin")


def first_times(first_day, remind_at):
    """Return when a node that checks each half hour for three days finds a new reminder."""
    start = datetime.fromisoformat(f"{first_day}T12:00Z")
    times_by_day = {}
    for step in range(3 * 48):
        now = start + step * timedelta(minutes=30)
        reminder = latest_reminder(ALERT, remind_at, int(now.timestamp()) * US)
        times_by_day.setdefault(reminder.day, f"{now:%d %H:%M}")
    _already_due, *times = times_by_day.values()
    return times


@pytest.mark.parametrize(
    ("first_day", "remind_at", "times_in_utc"),
    [
        pytest.param("2030-03-29", "09:00", ["30 08:00", "31 07:00", "01 07:00"], id="forward"),
        pytest.param("2030-10-25", "9:00", ["26 07:00", "27 08:00", "28 08:00"], id="back"),
        pytest.param("2030-03-29", "02:30", ["30 01:30", "31 01:30", "01 00:30"], id="skipped"),
        pytest.param("2030-10-25", "02:30", ["26 00:30", "27 00:30", "28 01:30"], id="repeated"),
    ],
)
def test_each_day_has_one_over_a_change_of_the_clocks(first_day, remind_at, times_in_utc):
    assert first_times(first_day, remind_at) == times_in_utc
