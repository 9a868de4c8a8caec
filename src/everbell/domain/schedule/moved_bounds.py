"""Applies a job's start and end to the days of its runs before ``on_day_off`` moves them.

A job ends on Sunday, and its run of Saturday moves to Monday. That run happens, so the limit for
its slots is on Monday. Moves keep the order of days, so one limit for each bound is enough.
"""

from datetime import date, datetime, time
from zoneinfo import ZoneInfo

from everbell.domain.schedule.base import EPOCH_ORDINAL, MAX_US, Limits, aware, midnight_us, to_us
from everbell.domain.schedule.wall import WallSchedule
from everbell.domain.schedule.working_days import MOVE_MAX, MovedDays
from everbell.domain.times import DAY_US

_NO_SLOTS = Limits(MAX_US, 0)
_LATEST_US = MAX_US - 2 * (MOVE_MAX + 1) * DAY_US
"""A later bound is left as it is, because a move from there could leave the calendar."""
_END_OF_DAY = time.max.replace(fold=1)


def moved_limits(planned: WallSchedule, moved: WallSchedule, bounds: Limits) -> Limits:
    """Return the limits for the slots of ``moved`` that come from those within the bounds.

    ``planned`` is the same schedule without the moves.
    """
    start_us, end_us = bounds
    if start_us is not None and end_us is not None:
        first_us = planned.next_us(start_us - 1)
        if first_us is None or first_us > end_us:
            return _NO_SLOTS
    if start_us is not None and 0 < start_us < _LATEST_US:
        start_us = _first_limit_us(planned, moved, start_us)
    if end_us is not None and 0 < end_us < _LATEST_US:
        end_us = _last_limit_us(planned, moved, end_us)
    return Limits(start_us, end_us)


def _first_limit_us(planned: WallSchedule, moved: WallSchedule, start_us: int) -> int:
    zone = ZoneInfo(planned.tz)
    start = aware(start_us, zone)
    # The start may cut its own day. The next planned day can land on the same day, and is whole.
    day_end_us = to_us(datetime.combine(start.date(), _END_OF_DAY, zone))
    landings_us = []
    for slot_us in {planned.next_us(start_us - 1), planned.next_us(day_end_us)}:
        if slot_us is not None:
            clock = start.time() if slot_us <= day_end_us else time.min
            landings_us.append(_landing_us(moved, slot_us, clock))
    first_us = moved.next_us(min(landings_us) - 1) if landings_us else None
    if first_us is None:
        return MAX_US
    return start_us if moved.next_us(start_us - 1) == first_us else first_us


def _last_limit_us(planned: WallSchedule, moved: WallSchedule, end_us: int) -> int:
    zone = ZoneInfo(planned.tz)
    end = aware(end_us, zone)
    day_start_us = midnight_us(end.date(), zone)
    landings_us = []
    for slot_us in {planned.previous_us(end_us + 1), planned.previous_us(day_start_us)}:
        if slot_us is not None:
            clock = end.time() if slot_us >= day_start_us else _END_OF_DAY
            landings_us.append(_landing_us(moved, slot_us, clock))
    last_us = moved.previous_us(max(landings_us) + 1) if landings_us else None
    if last_us is None:
        return 0
    # Stay as close to the end as possible, because jitter may delay the last run up to the limit.
    beyond_us = moved.next_us(last_us) or MAX_US
    return min(max(end_us, last_us), beyond_us - 1)


def _landing_us(moved: WallSchedule, planned_us: int, clock: time) -> int:
    """Return a time of day on the day to which a planned slot moves."""
    assert isinstance(moved.days, MovedDays)
    zone = ZoneInfo(moved.tz)
    day = aware(planned_us, zone).toordinal() - EPOCH_ORDINAL
    target = moved.days.target(day)
    landing = date.fromordinal((day if target is None else target) + EPOCH_ORDINAL)
    return to_us(datetime.combine(landing, clock, zone))
