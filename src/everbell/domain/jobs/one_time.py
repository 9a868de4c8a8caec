"""Keeps the only run of a one-time job when its calendar changes. Pure.

Such a job runs at the first slot of its *calendar*: its schedule, exclusions and time zone. Suppose
that a job with ``daily at 09:00`` and ``--once`` ran on Monday, and a user then excludes that
Monday. Its first slot becomes Tuesday, so it would run again.

To prevent that, the new version gets a *pin*: a stored exception saying that the run is at
``at_us`` (Monday) instead of ``calendar_us`` (Tuesday).
"""

from collections.abc import Collection
from typing import NamedTuple
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition, Pin
from everbell.domain.jobs.edited_job import readable_schedule, with_fields
from everbell.domain.jobs.edits import has_same_run, reschedules
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.base import DAY_S
from everbell.domain.schedule.occurrences import can_move, can_name, months_around, occurrences
from everbell.domain.schedule.phrases import counts_from_start
from everbell.domain.times import US, local_text

FAR_US = 2 * DAY_S * US
"""A new time zone moves a run by less than this."""


class Kept(NamedTuple):
    """The pin that a changed job needs, if any, and what its author must know."""

    pins: tuple[Pin, ...] = ()
    note: str = ""
    is_doubtful: bool = False
    """Whether the note says that the job runs again, or loses its run."""


def _schedule(job: Job, **fields: object) -> Schedule | None:
    """Return a job's schedule with these fields replaced; None = it has no valid one.

    A job that runs on each machine has no slots itself. Clearing ``run_on`` gives those that its
    copies for the machines have.
    """
    return readable_schedule(with_fields(job, run_on="", **fields))


def _only_slot(job: Job, **fields: object) -> int | None:
    schedule = _schedule(job, **fields)
    return None if schedule is None else schedule.next_us(job.created_us)


def _is_over(job: Job, now_us: int, skipped: Collection[int] = ()) -> bool:
    """Return whether the slot of a one-time job has come, or was claimed or skipped ahead."""
    slot_us = _only_slot(job)
    is_decided = job.enabled and job.next_slot_us is None and not job.definition.on_each
    return slot_us is not None and (slot_us <= now_us or is_decided or slot_us in skipped)


def passed_slot_us(job: Job, now_us: int) -> int | None:
    """Return the slot of a job with ``repeat`` False, if that is over."""
    return _only_slot(job) if not job.definition.repeat and _is_over(job, now_us) else None


def has_its_run(job: Job, new: Definition, now_us: int) -> bool:
    """Return whether a changed one-time job is finished, or will get its run from ``keep_run``."""
    if not has_same_run(job.definition, new):
        return False
    pins = keep_run(job, replace(job, definition=new), now_us, ()).pins
    return _is_over(job, now_us) or any(pin.at_us for pin in pins)


def keep_run(old: Job, new: Job, now_us: int, skipped: Collection[int]) -> Kept:
    """Return the pin and the warning for an edit of a one-time job.

    ``skipped`` has the future slots that a user has skipped.
    """
    old_us = _only_slot(old)
    calendar = _schedule(new, pins=(), repeat=True)
    if old_us is None or calendar is None:
        return Kept()
    zone = ZoneInfo(calendar.tz)
    the_job = f"the one-time job `{new.name:.80}`"
    was = local_text(old_us, zone)

    # A run whose time has come may still wait for a node. Once a node has decided it, the job has
    # no next slot, and is finished.
    has_come = _is_over(old, now_us, skipped)
    is_finished = has_come and old.next_slot_us is None

    # A new schedule or start asks for a new run, and new copies for each machine get their own.
    # There is nothing to pin then, but warn if a finished job is going to run again.
    gets_copies = new.definition.on_each and not old.definition.on_each
    if gets_copies or not has_same_run(old.definition, new.definition):
        next_us = calendar.next_us(now_us) if is_finished and new.enabled else None
        if not next_us:
            return Kept()
        again = local_text(next_us, zone)
        return Kept(
            note=f"{the_job} was planned for {was}, and runs again on {again}", is_doubtful=True
        )
    # The edit doesn't affect the timing, so an existing pin stays.
    if not reschedules(old.definition, new.definition):
        return Kept(old.definition.pins)

    # Choose the time of the run, `at_us`; None = the job loses it.
    name = ""
    at_us = None
    note = ""
    if has_come:
        at_us = old_us  # too late to move it
        if is_finished:
            note = (
                f"{the_job} was planned for {was}, and stays finished; only a new schedule or"
                " start runs it again"
            )
    else:
        # Follow the run to its new time, such as the next working day after a new holiday. If that
        # time has passed, keep the old one, because an edit must not start a run.
        name, at_us = _occurrence(old, new, old_us, now_us)
        if at_us is not None and at_us <= now_us:
            note = (
                f"the run of {the_job} stays on {was}, because {local_text(at_us, zone)} has passed"
            )
            at_us = old_us
        elif at_us is None:
            # We can't identify the run in the new calendar, so take the next slot.
            name = ""
            at_us = calendar.next_us(now_us)
            if at_us is None:
                note = f"{the_job} loses its run of {was}"
            elif abs(at_us - old_us) > FAR_US:
                note = f"the run of {the_job} moves from {was} to {local_text(at_us, zone)}"

    # A pin is only needed if the new calendar alone would give another time.
    first_us = _only_slot(new, pins=())
    is_lost = at_us is None
    if at_us == first_us:
        return Kept(note=note, is_doubtful=is_lost)
    pin = Pin(name=name, at_us=at_us, calendar_us=first_us)
    return Kept((pin,), note, is_doubtful=is_lost)


def _occurrence(old: Job, new: Job, slot_us: int, now_us: int) -> tuple[str, int | None]:
    """Return the name of the run at a slot, and its time after the edit; None = none is known.

    A name, such as "the third working day of March", identifies a run whichever day it moves to.
    Schedules of days have names (``can_name``), and intervals don't. We only use a name if holidays
    can move the job's runs (``can_move``), or if an earlier pin has one; otherwise it is "".
    """
    start_us = new.definition.start_us
    schedule_text = new.definition.override or new.definition.schedule or ""
    if (start_us or 0) <= now_us and not counts_from_start(schedule_text):
        start_us = None  # it would hide an occurrence that moves into the past
    before, after = (_schedule(job, pins=(), repeat=True, start_us=start_us) for job in (old, new))
    if before is None or after is None or not (can_name(before) and can_name(after)):
        return "", None
    months = months_around([(slot_us, slot_us)])
    names = [pin.name for pin in old.definition.pins if pin.names_occurrence]
    if can_move(before) or can_move(after):
        names += [name for name, at_us in occurrences(before, months).items() if at_us == slot_us]
    return (names[0], occurrences(after, months).get(names[0])) if names else ("", None)
