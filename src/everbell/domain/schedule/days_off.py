"""Says in words which slots move or vanish because of days off and exclusions.

With ``--on-day-off next``, a slot on a Saturday moves to Monday, and gets a note such as "moved
from Sat 25 Jul, which is on a weekend". Such a schedule has ``MovedDays`` as its table of days.

Days are chosen before jitter delays a slot, so its day is that of its written time.
A ``day`` is a local date, as the number of days since 1970.
"""

from datetime import date, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo

from everbell.domain.fields import WEEKDAYS
from everbell.domain.hint_codes import restated
from everbell.domain.messages import Message, Text
from everbell.domain.schedule.base import DAY_S, EPOCH_ORDINAL, Schedule, aware, to_us
from everbell.domain.schedule.days import DayTable
from everbell.domain.schedule.excluding import ExcludingSchedule
from everbell.domain.schedule.fields import MONTHS
from everbell.domain.schedule.jittered import JitteredSchedule, written_time_us
from everbell.domain.schedule.pinned import PinnedSchedule
from everbell.domain.schedule.wall import WallSchedule
from everbell.domain.schedule.words import join_words
from everbell.domain.schedule.working_days import MOVE_MAX, MovedDays, WorkingDays
from everbell.domain.schedule.zones import get_zone
from everbell.domain.times import DAY_US, US

_YEAR_DAYS = 366
_MONTHLY_MAX = 13
"""The most slots that a monthly schedule has in 366 days."""
_NAMED_MAX = 3


def moved_note(schedule: Schedule, slot_us: int) -> str:
    """Return from which days a slot has moved; "" = it hasn't."""
    # A slot is *pinned* if it kept its old time when the job was edited. That reason comes first.
    if isinstance(schedule, PinnedSchedule):
        note = schedule.note_at(slot_us)
        if note:
            return note

    days = _days(schedule)
    if not isinstance(days, MovedDays):
        return ""
    day = _day(schedule, written_time_us(schedule, slot_us))
    origins = days.origins(day)
    moved = [origin for origin in origins if origin != day]
    if not moved:
        return ""
    if len(origins) == 1:
        return f"moved from {_day_text(moved[0])}, which {_why_off(days, moved[0])}"
    named = join_words([_day_text(origin) for origin in moved[:_NAMED_MAX]])
    if len(moved) > _NAMED_MAX:
        named = f"{len(moved)} days off"
    return f"also stands for {named}" if day in origins else f"moved from {named}"


def no_slot_note(schedule: Schedule, at_us: int) -> str:
    """Return where the slots of that day have moved, or what excludes the time; "" = neither."""
    if isinstance(schedule, PinnedSchedule):
        midnight = aware(at_us, ZoneInfo(schedule.tz)).replace(
            hour=0, minute=0, second=0, microsecond=0
        )
        note = schedule.note_between(to_us(midnight), to_us(midnight + timedelta(days=1)))
        return note or no_slot_note(schedule.calendar, at_us)

    # `at_us` is any time that the user asks about, not a slot, so it has no shift to subtract.
    days = _days(schedule)
    day = _day(schedule, at_us)
    if isinstance(days, MovedDays) and list(days.planned(day, day + 1)):
        target = days.target(day)
        off = f"{_day_text(day)} {_why_off(days, day)}"
        if target is None:
            return f"{off}, and no working day is within {MOVE_MAX} days"
        if target != day and _has_slot_on(schedule, target):
            return f"{off}, so its run moves to {_day_text(target)}"
        if target != day:
            moved = f"{off}, and its run doesn't move to {_day_text(target)}"
            return f"{moved}: it is outside the job's start and end, or its new time is excluded"
    entry = schedule.calendar.entry_at(at_us) if isinstance(schedule, ExcludingSchedule) else ""
    return f"it is excluded by `{entry}`" if entry else ""


def too_far_warning(schedule: Schedule, after_us: int) -> str:
    """Return a warning if a slot of the next year has no working day to move to; "" = none."""
    days = _days(schedule)
    today = _day(schedule, after_us)
    if not isinstance(days, MovedDays):
        return ""
    day = _first_dropped(days, today)
    if day is None or schedule.next_us(after_us) is None:
        return ""
    why = f"no working day is within {MOVE_MAX} days"
    return f"the run of {_day_text(day, year=True)} is dropped: {why}"


def excluded_warning(schedule: Schedule, after_us: int) -> Text:
    """Return a warning if a monthly or rarer slot of the next year is excluded; "" = none is."""
    if not isinstance(schedule, ExcludingSchedule):
        return ""
    slots = schedule.inner.slots_us(after_us, _MONTHLY_MAX + 1, after_us + _YEAR_DAYS * DAY_US)
    lost = [at for at in slots if schedule.calendar.around(at) is not None]
    if not lost or len(slots) > _MONTHLY_MAX:
        return ""
    day = _day(schedule, lost[0])
    more = f" and {len(lost) - 1} more in the next year" if len(lost) > 1 else ""
    text = f"the run of {_day_text(day, year=True)}{more} won't happen"
    text += f", because of the exclusion `{schedule.calendar.entry_at(lost[0])}`"
    days = _days(schedule)
    can_move = days is not None and not isinstance(days, MovedDays | WorkingDays)
    if can_move and schedule.calendar.covers_day(day):
        how = restated(
            "on_day_off (--on-day-off previous, or next)",
            "“If a run is on a weekend or one of these days”",
        )
        return Message(t"{text}; to move such runs, set {how}")
    return text


@lru_cache(maxsize=256)  # the jobs of one file share a few schedules
def _first_dropped(days: MovedDays, today: int) -> int | None:
    planned = days.planned(today, today + _YEAR_DAYS)
    return next((day for day in planned if days.target(day) is None), None)


def _has_slot_on(schedule: Schedule, day: int) -> bool:
    _, shift_us = schedule.core()
    at = schedule.next_us((day - 1) * DAY_US)  # no zone is a whole day ahead of UTC
    while at is not None:
        written_us = written_time_us(schedule, at)
        if _day(schedule, written_us) >= day:
            return _day(schedule, written_us) == day
        # A day can have 86,400 slots, so skip the rest of it in one step. The next day's slots
        # begin at midnight if they can be without their delay.
        delay_us = 0 if isinstance(schedule, JitteredSchedule) else shift_us
        at = schedule.next_us(max(at, _day_end_us(schedule, written_us) + delay_us - 1))
    return False


def _day_end_us(schedule: Schedule, at_us: int) -> int:
    """Return the next local midnight after a point in time, or a clock change before it."""
    at_s = at_us // US
    # A segment is a period with one offset to UTC; None = outside the years 1900 to 9999.
    segment = get_zone(schedule.tz, schedule.text, 0).segment(at_s)
    if segment is None:
        return at_us + DAY_US
    midnight_s = at_s + DAY_S - (at_s + segment.offset) % DAY_S
    return min(midnight_s, segment.end) * US


def _days(schedule: Schedule) -> DayTable | None:
    core, _ = schedule.core()
    return core.days if isinstance(core, WallSchedule) else None


def _day(schedule: Schedule, at_us: int) -> int:
    """Return the local day of a point in time; 0 outside the years 1900 to 9999."""
    at_s = at_us // US
    segment = get_zone(schedule.tz, schedule.text, 0).segment(at_s)
    return 0 if segment is None else (at_s + segment.offset) // DAY_S


def _why_off(days: MovedDays, day: int) -> str:
    return "is excluded" if days.calendar.covers_day(day) else "is on a weekend"


def _day_text(day: int, *, year: bool = False) -> str:
    """Return ``Fri 25 Dec``, whatever the locale."""
    at = date.fromordinal(day + EPOCH_ORDINAL)
    weekday = WEEKDAYS[at.isoweekday() % 7]
    month = MONTHS[at.month - 1]
    text = f"{weekday[:3]} {at.day} {month[:3]}".title()
    return f"{text} {at.year}" if year else text
