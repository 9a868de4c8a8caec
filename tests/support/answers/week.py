"""The simulated week. Times are written as "Tue 02:00", in UTC."""

from datetime import UTC, datetime, timedelta

MONDAY = datetime(2031, 3, 3, tzinfo=UTC)
DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
NOW = "Tue 12:00"
"""When the interfaces are asked."""


def moment(time):
    """Return a time of the week as a datetime."""
    day, clock = time.split()
    hours, minutes = clock.split(":")
    return MONDAY + timedelta(days=DAYS.index(day), hours=int(hours), minutes=int(minutes))


def microseconds(time):
    """Return a time of the week as the store keeps it."""
    return int(moment(time).timestamp()) * 1_000_000


def written(at):
    """Return a datetime or an ISO time as a time of the week; None if there is none."""
    if not at:
        return None
    if isinstance(at, str):
        at = datetime.fromisoformat(at)
    at = at.astimezone(UTC)
    if not MONDAY <= at < MONDAY + timedelta(weeks=1):
        return at.isoformat()
    return f"{DAYS[at.weekday()]} {at:%H:%M}"
