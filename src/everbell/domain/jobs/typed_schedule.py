"""Stores a new schedule or start in a form that does what its words say. Pure.

Read literally, ``the 31st of every month`` skips five months, and an interval has no run at its
start. Stored jobs keep that reading, so we change what is stored for a new text, and never how it
is read. A file that is applied again gives the same result, and so changes nothing.
``unclear_texts`` refuses the texts that have two meanings.
"""

import re
from datetime import UTC, datetime, time, timedelta
from typing import NamedTuple
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from everbell.domain.errors import ScheduleError
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.base import MAX_US, aware, midnight_us
from everbell.domain.schedule.intervals import EverySchedule
from everbell.domain.schedule.own_bounds import read_bound, split_bounds
from everbell.domain.schedule.phrases import counts_from_start
from everbell.domain.schedule.typed_start import time_of_daily_interval, with_iso_start
from everbell.domain.schedule.words import clock_words
from everbell.domain.schedule.working_days import DAYS_MAX
from everbell.domain.times import DAY_US, US

_EACH_MONTH = re.compile(r"\b(?:(?:the|every|each)\s++month|monthly)\b", re.IGNORECASE)
# A date from 29 to 31, with what must not surround it: a range, a count, a time or "or last day".
_LATE_DATE = re.compile(
    r"(?P<range>\bto\s++(?:the\s++)?)?(?<![\w:/+-])(?:29|30|31)(?:th|st)?(?:\s++day)?"
    r"(?![\w:])(?=\s*+,|\s++(?:and|of|at)\s|\s*+$)",
    re.IGNORECASE,
)
_WHOLE_DAYS = re.compile(
    r"(?P<zone>(?:CRON_)?TZ=\S++\s++)?every(?:\s++(?:[0-9]{1,3}\s++)?(?:day|week)s?){1,2}",
    re.IGNORECASE,
)


def as_typed(new: Definition, stored: Definition | None, created_us: int) -> Definition:
    """Return a job whose new schedule and start mean what they say. Invalid ones are kept.

    ``created_us`` is the job's time of creation, from which an interval counts by default.
    """
    stored_texts = () if stored is None else (stored.schedule, stored.override)
    if new.override and new.override not in stored_texts:
        new = replace(new, override=_in_each_month(new.override))
    if not new.schedule:
        return new
    if new.schedule not in stored_texts and with_iso_start(new.schedule) not in stored_texts:
        new = replace(new, schedule=_in_each_month(new.schedule))
        new = _at_local_time(new, stored, created_us)
    new = _on_date_of_start(new, stored)
    return _with_run_at_start(new, stored)


def bare_schedule(job: Definition) -> Schedule | None:
    """Return a job's times without start, end or exclusions; None = it has no valid schedule."""
    try:
        # A job that runs on each machine only has slots without `run_on`.
        schedule = compile_schedule(replace(job, run_on="", pins=()), "-", 0)
    except ScheduleError:
        return None
    return None if schedule is None else schedule.core()[0]


def with_last_day(phrase: str) -> str:
    """Return a phrase with "or last day" after each date that a month can lack."""

    def completed(match: re.Match[str]) -> str:
        # "The 25th to the 31st" already ends with each month.
        return match[0] if match["range"] else f"{match[0].split()[0]} or last day"

    return _LATE_DATE.sub(completed, phrase)


def _in_each_month(text: str) -> str:
    """Return ``the 31st of every month`` with the last day of the shorter months."""
    parts = (with_last_day(part) if _EACH_MONTH.search(part) else part for part in text.split(";"))
    return ";".join(parts)


def _at_local_time(job: Definition, stored: Definition | None, created_us: int) -> Definition:
    """Turn an interval such as ``every 2 days`` into days at a time, which it keeps all year.

    An interval in hours asks for elapsed time.
    """
    bounds = split_bounds(job.schedule)
    match = _WHOLE_DAYS.fullmatch(bounds.times.strip())
    core = bare_schedule(replace(job, override=None)) if match and not bounds.until else None
    if match is None or not isinstance(core, EverySchedule):
        return job
    count = core.interval_us // DAY_US
    if count > DAYS_MAX:
        return job
    days = _Days(count, match["zone"] or "", ZoneInfo(core.tz))

    if bounds.starting:
        return _from_starting(job, stored, days)
    if not job.repeat:
        return job
    if job.anchor_us is not None:
        return _from_anchor(job, job.anchor_us, days)
    if job.start_us is not None:
        return _from_start(job, job.start_us, stored, days)
    if kind_of(job.action).runs_elsewhere:
        return job  # nothing says when its pings come, so it only counts periods
    return _from_creation(job, created_us, stored, days)


class _Days(NamedTuple):
    """An interval in whole days. ``prefix`` is the ``CRON_TZ=`` of its text, or ""."""

    number: int
    prefix: str
    zone: ZoneInfo

    @property
    def _opening(self) -> str:
        days = "day" if self.number == 1 else f"{self.number} days"
        return f"{self.prefix}every {days} at "

    def text_at(self, at: datetime) -> str:
        """Return the schedule at a local time of day. It counts from the job's start."""
        return self._opening + clock_words(at.hour * 3600 + at.minute * 60 + at.second)

    def text_from(self, first: datetime) -> str:
        """Return the schedule that counts from a local date and time."""
        text = self.text_at(first)
        return text if self.number == 1 else f"{text} starting {first.date()}"

    def is_counted_by(self, text: str | None) -> bool:
        """Return whether a schedule is a result of ``text_from``."""
        bounds = split_bounds(text)
        is_at_a_time = bounds.times == self._opening + time_of_daily_interval(bounds.times)
        return is_at_a_time and bool(bounds.starting) == (self.number > 1)


def _from_starting(job: Definition, stored: Definition | None, days: _Days) -> Definition:
    bound = read_bound(split_bounds(job.schedule).starting)
    first = bound if isinstance(bound, datetime) else datetime.combine(bound, time.min)
    # A `starting` with an offset asks for elapsed time.
    if first.tzinfo or first.microsecond or job.anchor_us is not None:
        return job
    job = replace(job, schedule=days.text_from(first))
    if days.number > 1:
        return job
    # The stored start may come from an earlier `starting`, which the new one replaces.
    is_start_given = stored is None or job.start_us != stored.start_us
    given_us = job.start_us if is_start_given else None
    return replace(job, start_us=max(midnight_us(first.date(), days.zone), given_us or 0))


def _from_anchor(job: Definition, anchor_us: int, days: _Days) -> Definition:
    if not 365 * DAY_US < anchor_us < MAX_US - 2 * DAYS_MAX * DAY_US:
        return job  # `starting` can't name a date in 1970, or after 9999
    first = aware(anchor_us, days.zone) + timedelta(days=days.number)
    job = replace(job, schedule=days.text_from(first), anchor_us=None)
    if days.number > 1:
        return job
    return replace(job, start_us=max(midnight_us(first.date(), days.zone), job.start_us or 0))


def _from_start(
    job: Definition, start_us: int, stored: Definition | None, days: _Days
) -> Definition:
    if not 0 <= start_us < MAX_US - DAY_US:
        return job
    # The text has whole seconds, and its first run must not be before the start.
    start_us -= start_us % US
    first = aware(start_us, days.zone)
    # A stored start may be just the midnight before the first run.
    if stored is not None and stored.start_us == start_us:
        first = _at_stored_time(first, stored)
    return replace(job, schedule=days.text_at(first), start_us=start_us)


def _from_creation(
    job: Definition, created_us: int, stored: Definition | None, days: _Days
) -> Definition:
    # Jitter would delay a slot at the creation into the future, so begin one interval later.
    first = aware(created_us, days.zone) + timedelta(days=days.number if job.jitter_s else 0)
    if job.jitter_s and days.number == 1:  # its text has no date
        job = replace(job, start_us=midnight_us(first.date(), days.zone))
    if stored is None:
        return replace(job, schedule=days.text_from(first))
    if days.is_counted_by(stored.schedule):  # its file is applied again
        # A plan may have read the clock before midnight, and the creation after it.
        start_us = job.start_us and stored.start_us
        return replace(job, schedule=stored.schedule, start_us=start_us)
    return replace(job, schedule=days.text_from(_at_stored_time(first, stored)))


def _at_stored_time(at: datetime, stored: Definition) -> datetime:
    """Return a date at the time of day of a stored interval in days, if the job has one."""
    clock = time_of_daily_interval(split_bounds(stored.schedule).times)
    if not clock:
        return at
    return datetime.combine(at.date(), time.fromisoformat(clock), at.tzinfo)


def _on_date_of_start(job: Definition, stored: Definition | None) -> Definition:
    """Let counted days, weeks and months begin on the date of a start at midnight UTC.

    Programs write a date in that way. West of Greenwich, that instant is on the previous day.
    """
    if not counts_from_start(job.schedule or ""):
        return job
    bounds = split_bounds(job.schedule)
    was_counted = stored is not None and counts_from_start(stored.schedule or "")
    old = stored if was_counted else None
    old_starting = split_bounds(old.schedule).starting if old else ""
    old_start_us = old.start_us if old else None
    if bounds.starting == old_starting and (bounds.starting or job.start_us == old_start_us):
        return job

    plain = replace(job, override=None, run_on="", pins=(), first_day=None)
    core = bare_schedule(plain)
    if core is None:
        return job
    start_us = bounds.start_us(ZoneInfo(core.tz)) if bounds.starting else job.start_us
    if start_us is None or start_us % DAY_US or not 0 < start_us < MAX_US:
        return job
    day = datetime.fromtimestamp(start_us // 1_000_000, UTC).date()
    day_start_us = midnight_us(day, ZoneInfo(core.tz))
    if day_start_us <= start_us:
        return job

    # A run on that evening shows that the instant is meant, unless the job already has the date.
    has_date = old_starting == day.isoformat() if bounds.starting else old_start_us == day_start_us
    if not has_date and (core.next_us(start_us - 1) or MAX_US) < day_start_us:
        return job
    if bounds.starting:
        return replace(job, schedule=bounds._replace(starting=day.isoformat()).text)
    return replace(job, start_us=day_start_us)


def _with_run_at_start(job: Definition, stored: Definition | None) -> Definition:
    """Give an interval the anchor with which its first run is at its start."""
    if job.anchor_us is not None or job.start_us is None:
        return job
    is_unchanged = stored and (stored.schedule, stored.start_us) == (job.schedule, job.start_us)
    if stored is not None and is_unchanged and not has_anchor_of_start(stored):
        return job
    return replace(job, anchor_us=_anchor_of_start_us(job))


def has_anchor_of_start(job: Definition) -> bool:
    """Return whether a job's anchor only makes it run at its start, and so must follow that."""
    return job.anchor_us is not None and job.anchor_us == _anchor_of_start_us(job)


def has_outdated_anchor(new: Definition, stored: Definition) -> bool:
    """Return whether an edit moves the start, but keeps the anchor that came from the old one."""
    if new.start_us == stored.start_us or new.anchor_us != stored.anchor_us:
        return False
    wanted_us = _anchor_of_start_us(new) if has_anchor_of_start(stored) else None
    if wanted_us is None or new.start_us is None or new.anchor_us is None:
        return False
    interval_us = new.start_us - wanted_us
    return (wanted_us - new.anchor_us) % interval_us != 0


def _anchor_of_start_us(job: Definition) -> int | None:
    """Return the time one interval before a job's start; None = it needs no such anchor."""
    # An edit of a one-time job sets its start, from which the interval is then meant to count.
    if job.start_us is None or not job.repeat or split_bounds(job.schedule).starting:
        return None
    core = bare_schedule(replace(job, override=None))
    if not isinstance(core, EverySchedule) or core.interval_us > job.start_us:
        return None  # an anchor can't be before 1970
    return job.start_us - core.interval_us
