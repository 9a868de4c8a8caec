"""What a changed job keeps of the stored one, whichever interface changes it. Pure."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from everbell.domain.job import INTERNAL, Definition, Job, compile_schedule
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
    """Return a definition with the hidden values, URL numbers and internal fields of a job."""
    new = without_revoked_url(unmasked(new, stored.definition), stored)
    return replace(new, **{it: getattr(stored.definition, it) for it in INTERNAL})


def without_pins(definition: Definition) -> Definition:
    """Return a definition without what the past of one job has added to its schedule."""
    return replace(definition, pins=(), first_day=None)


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
