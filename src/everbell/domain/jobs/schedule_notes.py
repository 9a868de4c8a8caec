"""The notes about a schedule that is new or has changed: it may not be what was meant. Pure."""

from __future__ import annotations

from datetime import time
from functools import lru_cache
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from everbell.domain.errors import ScheduleError
from everbell.domain.job import US, Definition, compile_schedule
from everbell.domain.schedule import Schedule, parse_schedule
from everbell.domain.schedule.base import DAY_S, MAX_US, aware
from everbell.domain.schedule.intervals import EverySchedule
from everbell.domain.schedule.joined import wall_parts
from everbell.domain.times import iso

_PLACES = {"EST": "America/New_York", "MST": "America/Denver"}
"""Zones with a fixed offset, and the places with summer time that people usually mean by them."""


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
    zone = _fixed_zone(new)
    if zone and (old is None or zone != _fixed_zone(old)):
        notes.append(
            f"job `{new.name:.80}` has the time zone {zone}, which has no summer time; to follow"
            f" the local clock all year, replace {zone} with `{_PLACES[zone]}`"
        )
    return notes


def start_notes(old: Definition | None, new: Definition, now_us: int) -> list[str]:
    """Return a note if an interval has no run at its future start, unless ``old`` was the same."""
    anchor_us = _missing_anchor_us(new, now_us)
    if anchor_us is None or (old is not None and anchor_us == _missing_anchor_us(old, now_us)):
        return []
    note = (
        f"job `{new.name:.80}` first runs one interval after its start; for a run at the start,"
        f" count intervals from an earlier anchor: `--anchor-at {iso(anchor_us)}`"
    )
    return [note]


def _missing_anchor_us(job: Definition, now_us: int) -> int | None:
    """Return the anchor that gives an interval a run at its future start; None = none is needed."""
    if job.anchor_us is not None or job.start_us is None or job.start_us <= now_us:
        return None
    core = _core(job)
    # An anchor can't be before 1970.
    if not isinstance(core, EverySchedule) or core.interval_us > job.start_us:
        return None
    return job.start_us - core.interval_us


def _fixed_zone(job: Definition) -> str:
    """Return the zone of ``_PLACES`` on which a job's times depend; "" = there is none."""
    # The schedule's text can name a zone too. Most jobs have neither, and needn't be parsed.
    texts = f"{job.timezone} {job.override or job.schedule}"
    core = _core(job) if any(zone in texts for zone in _PLACES) else None
    if core is None or isinstance(core, EverySchedule):
        return ""
    return core.tz if core.tz in _PLACES else ""


def _core(job: Definition) -> Schedule | None:
    """Return the schedule of a job or its copies, without bounds; None = it has no valid one."""
    try:
        schedule = compile_schedule(replace(job, run_on="", pins=()), "-", 0)
    except ScheduleError:
        return None
    return None if schedule is None else schedule.core()[0]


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
