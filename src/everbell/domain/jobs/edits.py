"""What a changed job keeps of the stored one, and where its cursor goes. Pure."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from everbell.domain.errors import ScheduleError
from everbell.domain.job import Definition, Job, compile_schedule
from everbell.domain.ledger.decision import UndecidedSlots
from everbell.domain.ledger.planner import mark_undecided
from everbell.domain.rights.masking import unmasked
from everbell.domain.urls.job_urls import without_revoked_url

_SCHEDULE_FIELDS = (
    "schedule",
    "override",
    "exclude",
    "timezone",
    "start_us",
    "end_us",
    "anchor_us",
    "repeat",
    "jitter_s",
    "dst",
    "week_start",
    "on_day_off",
    "run_on",
)


def with_stored_parts(new: Definition, stored: Job) -> Definition:
    """Return a definition with the hidden values, URL numbers and recorded rights of a job."""
    new = without_revoked_url(unmasked(new, stored.definition), stored)
    return replace(new, then_rights=stored.definition.then_rights)


def reschedules(old: Definition, new: Definition) -> bool:
    """Return whether a change of the definition may change slots."""
    return any(getattr(old, name) != getattr(new, name) for name in _SCHEDULE_FIELDS)


def restarted(job: Job, new: Definition, now_us: int) -> Definition:
    """Let a changed one-time job start from now instead of from its creation."""
    if new.repeat or new.active_schedule is None or not reschedules(job.definition, new):
        return new
    return msgspec.structs.replace(new, start_us=max(now_us, new.start_us or 0))


def first_slot(job: Job, now_us: int) -> int | None:
    """Return a job's first slot after now that no range covers. Raises ScheduleError."""
    schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    return None if schedule is None else schedule.next_us(max(now_us, job.ranged_until_us))


def cursor_after(old: Job, new: Job, first: int | None) -> int | None:
    """Return the cursor of a changed job.

    With an unchanged schedule, it is at most the first slot after now, even if a wrong clock had
    moved it further. The unique key ignores slots that were decided already.
    """
    if not new.enabled:
        return None
    if reschedules(old.definition, new.definition) or not old.enabled or old.quarantined:
        return first
    slots = [slot for slot in (old.next_slot_us, first) if slot is not None]
    return min(slots, default=None)


def undecided_slots(old: Job, new: Job, now_us: int, *, ranges: bool) -> UndecidedSlots | None:
    """Return the undecided slots of the past (held, parked, no node) that the new cursor skips."""
    if not old.enabled or new.next_slot_us == old.next_slot_us:
        return None
    try:
        schedule = compile_schedule(old.definition, old.uuid, old.created_us)
    except ScheduleError:
        # Quarantined: its slots are unknown.
        return None
    reason = "rescheduled" if new.enabled else "disabled"
    if old.quarantined and not new.quarantined:
        reason = "quarantined"
    return mark_undecided(old.next_slot_us, schedule, now_us, reason, ranges=ranges)
