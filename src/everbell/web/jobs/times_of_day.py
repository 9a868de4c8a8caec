"""Converts between a schedule and the controls of "At times of day" in a job's form."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from everbell.domain.errors import ValidationError
from everbell.web.visit import invalid

DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
SHOWN_TIMES_MAX = 24
"""More times than one for each hour are easier to read as a cron expression."""
_TIME = re.compile(r"([01]?[0-9]|2[0-3]):([0-5][0-9])")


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
    matches = [_TIME.fullmatch(word) for word in controls.times.replace(",", " ").split()]
    times = sorted({(int(match[1]), int(match[2])) for match in matches if match})
    if not all(matches) or not times:
        raise invalid("schedule", "is not a list of times", "write 02:00, or 02:00, 14:30")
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
