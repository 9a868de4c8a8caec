"""When an alert's daily reminder is due, and how the store remembers it. Pure."""

from collections.abc import Iterable
from datetime import date, datetime, time, timedelta
from typing import NamedTuple
from zoneinfo import ZoneInfo

from everbell.domain.alerts.alerts import PROBLEMS
from everbell.domain.job import Job
from everbell.domain.remembered import Topic, topic
from everbell.domain.run import RunKey
from everbell.domain.runs.keys import SUMMARY
from everbell.domain.times import US


class Reminder(NamedTuple):
    """One day's reminder of an alert."""

    alert: Job
    day: date
    """In the alert's zone. A day has one reminder, even if nodes differ in their setting."""
    key: RunKey
    """The key of the run that sends it."""


def can_remind(events: Iterable[str], addresses: Iterable[str]) -> bool:
    """Return whether an alert reports problems at all, and to an address that gets reminders."""
    has_receiver = any(not address.startswith("pagerduty:") for address in addresses)
    return has_receiver and not PROBLEMS.isdisjoint(events)


def latest_reminder(alert: Job, remind_at: str, now_us: int) -> Reminder:
    """Return the last reminder that has come due. ``remind_at`` is a time such as "09:00"."""
    try:
        zone = ZoneInfo(alert.definition.timezone)
    except KeyError:  # this node lacks the zone: a reminder at another hour is better than none
        zone = ZoneInfo("UTC")
    hour, minute = map(int, remind_at.split(":"))

    def due_us(day: date) -> int:
        # If the clocks skip this time, Python reads 02:30 as 03:30. If they repeat it, it takes the
        # first of the two.
        return int(datetime.combine(day, time(hour, minute), zone).timestamp()) * US

    day = datetime.fromtimestamp(now_us / US, zone).date()
    if now_us < due_us(day):
        day -= timedelta(days=1)
    # The slot of a message names its period. Quiet hours may begin a period at the same minute, so
    # stay a microsecond before it.
    return Reminder(alert, day, RunKey(due_us(day) - 1, alert.id, SUMMARY))


def reminders_scope(alert_id: int) -> Topic:
    """Return the name under which the store remembers an alert's reminders, by their days."""
    return topic("reminder", alert_id)


def reminder_mark(key: RunKey) -> bytes:
    """Return what the store remembers for the reminder that this run sends."""
    return key.id.encode()
