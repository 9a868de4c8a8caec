"""Keeps the only run of a one-time job when its calendar changes. Pure.

The job runs at the first slot of its calendar, which a new holiday or time zone can turn into
another one. A pin then puts the run back where it belongs.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from everbell.domain.errors import ScheduleError
from everbell.domain.job import US, Definition, Job, Pin, compile_schedule
from everbell.domain.jobs.edits import has_same_run, reschedules
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.base import DAY_S
from everbell.domain.schedule.occurrences import can_move, can_name, months_around, occurrences
from everbell.domain.schedule.phrases import counts_from_start
from everbell.domain.times import local_text

FAR_US = 2 * DAY_S * US
"""A new time zone moves a run by less than this."""


class Kept(NamedTuple):
    """The pin that a changed job needs, if any, and what its author must know."""

    pins: tuple[Pin, ...] = ()
    note: str = ""


def _schedule(job: Job, **fields: object) -> Schedule | None:
    """Return the schedule of a job with other fields; for each machine, that of its copies."""
    with suppress(ScheduleError):
        return compile_schedule(
            replace(job.definition, run_on="", **fields), job.uuid, job.created_us
        )
    return None


def _only_slot(job: Job, **fields: object) -> int | None:
    schedule = _schedule(job, **fields)
    return None if schedule is None else schedule.next_us(job.created_us)


def _is_over(job: Job, now_us: int, skipped: Collection[int] = ()) -> bool:
    """Return whether the slot of a one-time job has come, or was claimed or skipped ahead."""
    slot_us = _only_slot(job)
    is_decided = job.enabled and job.next_slot_us is None and not job.definition.on_each
    return slot_us is not None and (slot_us <= now_us or is_decided or slot_us in skipped)


def has_its_run(job: Job, new: Definition, now_us: int) -> bool:
    """Return whether a changed one-time job is finished, or will get its run from ``keep_run``."""
    if not has_same_run(job.definition, new):
        return False
    pins = keep_run(job, replace(job, definition=new), now_us, ()).pins
    return _is_over(job, now_us) or any(pin.at_us for pin in pins)


def keep_run(old: Job, new: Job, now_us: int, skipped: Collection[int]) -> Kept:
    """Return what a change of a one-time job takes. ``skipped``: the slots skipped by hand."""
    old_us = _only_slot(old)
    calendar = _schedule(new, pins=(), repeat=True)
    if old_us is None or calendar is None:
        return Kept()
    zone = ZoneInfo(calendar.tz)
    the_job = f"the one-time job `{new.name:.80}`"
    was = local_text(old_us, zone)
    has_come = _is_over(old, now_us, skipped)
    is_finished = has_come and old.next_slot_us is None
    gets_copies = new.definition.on_each and not old.definition.on_each
    if gets_copies or not has_same_run(old.definition, new.definition):
        next_us = calendar.next_us(now_us) if is_finished and new.enabled else None
        if not next_us:
            return Kept()
        again = local_text(next_us, zone)
        return Kept(note=f"{the_job} was planned for {was}, and runs again on {again}")
    if not reschedules(old.definition, new.definition):
        return Kept(old.definition.pins)

    name = ""
    at_us = None
    note = ""
    if has_come:
        at_us = old_us
        if is_finished:
            note = (
                f"{the_job} was planned for {was}, and stays finished; only a new schedule or"
                " start runs it again"
            )
    else:
        name, at_us = _occurrence(old, new, old_us, now_us)
        if at_us is not None and at_us <= now_us:
            note = (
                f"the run of {the_job} stays on {was}, because {local_text(at_us, zone)} has passed"
            )
            at_us = old_us
        elif at_us is None:
            name = ""
            at_us = calendar.next_us(now_us)
            if at_us is None:
                note = f"{the_job} loses its run of {was}"
            elif abs(at_us - old_us) > FAR_US:
                note = f"the run of {the_job} moves from {was} to {local_text(at_us, zone)}"
    first_us = _only_slot(new, pins=())
    if at_us == first_us:
        return Kept(note=note)
    pin = Pin(name=name, at_us=at_us, calendar_us=first_us)
    return Kept((pin,), note)


def _occurrence(old: Job, new: Job, slot_us: int, now_us: int) -> tuple[str, int | None]:
    """Return the name of the occurrence at a slot, and its new time; None = it has none."""
    start_us = new.definition.start_us
    schedule_text = new.definition.override or new.definition.schedule or ""
    if (start_us or 0) <= now_us and not counts_from_start(schedule_text):
        start_us = None  # it would hide an occurrence that moves into the past
    before, after = (_schedule(job, pins=(), repeat=True, start_us=start_us) for job in (old, new))
    if before is None or after is None or not (can_name(before) and can_name(after)):
        return "", None
    months = months_around([(slot_us, slot_us)])
    names = [pin.name for pin in old.definition.pins if pin.name]
    if can_move(before) or can_move(after):
        names += [name for name, at_us in occurrences(before, months).items() if at_us == slot_us]
    return (names[0], occurrences(after, months).get(names[0])) if names else ("", None)
