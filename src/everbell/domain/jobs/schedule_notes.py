"""The notes about a schedule that is new or has changed: it may not be what was meant. Pure."""

from __future__ import annotations

from datetime import time
from functools import lru_cache
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from everbell.domain.errors import ScheduleError
from everbell.domain.job import US, Definition, compile_schedule
from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.base import DAY_S, MAX_US, aware
from everbell.domain.schedule.joined import wall_parts


def schedule_notes(old: Definition | None, new: Definition) -> list[str]:
    """Return the notes about what differs from ``old``; None = the job is new.

    Notes about clock changes are left to ``schedule explain``: each nightly job would get them.
    """
    text = new.override or new.schedule
    if not text:
        return []
    notes = []
    has_new_text = old is None or text != (old.override or old.schedule)
    # The import of a crontab has the same notes, with the numbers of their lines.
    is_imported = old is None and new.owner.startswith("crontab:")
    # Forms such as `@at` have no traps, and thousands of reminders each have their own text.
    if has_new_text and not text.startswith("@") and not is_imported:
        subject = f"job `{new.name:.80}` has the schedule `{text:.80}`"
        notes += [f"{subject}: {warning}" for warning in _text_warnings(text)]
    if old is None or has_new_text or old.end_us != new.end_us:
        notes += _end_notes(new)
    return notes


@lru_cache(maxsize=2048)  # enough for a job at each minute of the day
def _text_warnings(text: str) -> tuple[str, ...]:
    try:
        core, _ = parse_schedule(text, hash_key="-", start_us=0).core()
    except ScheduleError:
        return ()  # saving the job reports it
    return tuple(dict.fromkeys(text for part in wall_parts(core) for text in part.text_warnings()))


def _end_notes(job: Definition) -> list[str]:
    """Return a note if a job ends at midnight, as a date alone does, but has a slot on that day."""
    end_us = job.end_us
    if end_us is None or not job.repeat or not 0 < end_us < MAX_US:
        return []
    # Without `run_on`, a job for each machine has the schedule of its copies. Any uuid gives the
    # right day. An interval is counted from the end, so it has a slot if it is shorter than a day.
    endless = replace(job, end_us=None, run_on="", pins=())
    try:
        schedule = compile_schedule(endless, "-", end_us)
    except ScheduleError:
        return []
    if schedule is None:
        return []
    end = aware(end_us, ZoneInfo(schedule.tz))
    cut_us = schedule.next_us(end_us)
    if end.time() != time.min or cut_us is None or cut_us >= end_us + DAY_S * US:
        return []
    day = end.date()
    advice = f"to include the day, end it at {day}T23:59:59"
    return [f"job `{job.name:.80}` ends at 00:00 on {day}, before its run of that day; {advice}"]
