"""Converts between a schedule and the controls of "At times of day" in a job's form."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from everbell.domain.errors import ScheduleError, ValidationError
from everbell.domain.schedule.durations import parse_clock
from everbell.domain.schedule.options import Options
from everbell.domain.schedule.zones import get_zone
from everbell.web.shared.visit import invalid

DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
SHOWN_TIMES_MAX = 24
"""More times than one for each hour are easier to read as a cron expression."""
_TIME = re.compile(r"[^\s,]+(?: [ap]m)?", re.IGNORECASE)
"""One entry of a list. A space separates entries, except in ``7 am``."""


class Controls(NamedTuple):
    """The text of the field for the times, and the days that are checked."""

    times: str
    days: Sequence[str] = DAYS


def controls_of(schedule: str) -> Controls | None:
    """Return the controls that give exactly this schedule; None = there are none."""
    match [field.split(",") for field in schedule.split()]:
        case [["times"], times]:
            controls = Controls(", ".join(times))
        case [days, ["at"], *_]:
            _, _, listed = schedule.partition(" at ")
            controls = Controls(listed.replace(" and ", ", "), days)
        case [minutes, hours, ["*"], ["*"], days] if len(minutes) * len(hours) <= SHOWN_TIMES_MAX:
            times = [f"{hour:0>2}:{minute:0>2}" for hour in hours for minute in minutes]
            controls = Controls(", ".join(times), DAYS if days == ["*"] else days)
        case _:
            return None
    try:
        return controls if schedule_of(controls) == schedule else None
    except ValidationError:
        return None


def schedule_of(controls: Controls) -> str:
    """Return the schedule that the controls describe. Raises ValidationError."""
    days = [day for day in DAYS if day in controls.days]
    times = sorted({hour_and_minute(text) for text in _TIME.findall(controls.times)})
    if not times:
        raise _not_times()
    if not days:
        raise invalid("schedule", "has no day", "choose at least one")
    hours = sorted({hour for hour, _ in times})
    minutes = sorted({minute for _, minute in times})
    # A cron expression runs at each combination of its hours and minutes.
    if len(hours) * len(minutes) == len(times):
        minute_field = ",".join(map(str, minutes))
        hour_field = ",".join(map(str, hours))
        day_field = "*" if len(days) == 7 else ",".join(days)
        return f"{minute_field} {hour_field} * * {day_field}"
    clocks = [f"{hour:02d}:{minute:02d}" for hour, minute in times]
    if len(days) < 7:
        return f"{','.join(days)} at {', '.join(clocks[:-1])} and {clocks[-1]}"
    return "times " + ",".join(clocks)


def hour_and_minute(text: str) -> tuple[int, int]:
    """Read a time as schedules do, but only in whole minutes. Raises ValidationError."""
    # The reader uses its options only to word an error, so any zone will do.
    options = Options(text=text, zone=get_zone("UTC", text, 0), key=())
    try:
        second_of_day = parse_clock(options, text, 0)
    except ScheduleError:
        raise _not_times() from None
    minute_of_day, second = divmod(second_of_day, 60)
    if second:
        raise _not_times()
    return divmod(minute_of_day, 60)


def _not_times() -> ValidationError:
    return invalid("schedule", "is not a list of times", "write 7am, or 02:00, 14:30")
