"""Undoes decisions about the future after a clock was ahead.

Suppose that a node's clock jumps from Monday to Friday. The node records the slots in between as
missed, and moves each job's *cursor* (its first undecided slot) to Friday. Once the clock is right
again, nothing would run for four days. So we delete the rows of future slots that are missed,
skipped or waiting, and move the cursors back. Slots that really ran keep their rows, so they don't
run twice, and slots that a user skipped stay skipped.

Many consecutive missed or skipped slots can share one row, a *range*. A range that reaches into the
future is deleted too, and its slots are decided again.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.cluster.node import Node
from everbell.domain.errors import ScheduleError
from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.record import Record
from everbell.domain.run import UNDECIDED_MAX
from everbell.domain.times import US
lazy from everbell.domain.jobs.edited_job import readable_schedule

AHEAD_US = US
"""A correct clock never decides a slot this long (microseconds) before its time."""
LEASE_MAX_US = 600 * US
"""Maximum duration of a lease. If one seems longer, it was given while a clock was ahead."""


class AheadJob(Record, frozen=True):
    """A job that was decided or changed while a clock was ahead.

    ``first_us`` is its first slot that was decided too early and didn't run; None = there is none,
    but the job was created or changed at that time.
    """

    job_id: int
    first_us: int | None


class RangePart(NamedTuple):
    """A part of a range that is kept: the slots of one earlier version of the job.

    ``range_us`` is the first slot of the whole range, and identifies its row.
    """

    range_us: int
    version: int
    first_us: int
    last_us: int
    slots: int


class Rewind(Record, frozen=True):
    """Moves a job back to ``since_us``: later decisions are deleted.

    It is only stored if the job still has this ``version`` and ``cursor_us``. ``created_us``: the
    new creation time. If it changes, the job gets a new version with the same definition, so that
    no node uses slots that it has computed before. ``kept``: the parts of a range that stay.
    """

    job_id: int
    version: int
    cursor_us: int | None
    since_us: int
    created_us: int
    next_slot_us: int | None
    kept: tuple[RangePart, ...] = ()


def lease_is_ahead(node: Node, now_us: int) -> bool:
    """Return whether a lease was renewed by a time that is ahead: it wouldn't expire in time."""
    return max(node.heartbeat_us, node.lease_until_us - LEASE_MAX_US) > now_us + AHEAD_US


def rewind(
    job: Job, first_us: int | None, now_us: int, versions: Sequence[JobVersion] = ()
) -> Rewind:
    """Return how to move a job back. ``first_us`` is its first slot that was decided too early.

    The cursor becomes the first slot that may be undecided. Later slots that already ran have rows,
    so they are ignored when they are due. ``versions`` are needed if the job was changed after
    ``first_us``: slots of an earlier version can't be planned again, so they keep their row.
    """
    # 1. Find the time after which decisions are deleted. A range can begin in the real past.
    since_us = now_us if first_us is None else min(first_us - 1, now_us)
    kept_parts: tuple[RangePart, ...] = ()
    past = [version for version in versions if version.since_us <= now_us + AHEAD_US]
    if first_us is not None and past and past[0].since_us < first_us <= past[-1].since_us:
        # The range began before the job's last edit, so it has slots of earlier versions. Keep
        # those, and plan only the slots since that edit again.
        since_us = past[-1].since_us
        kept_parts = tuple(_parts(job, past, first_us))

    # 2. If the job was created by the wrong clock, move its creation back too.
    created_us = job.created_us
    next_us = job.next_slot_us
    # A job that runs once may have run already. Its slot is the first after its creation, so an
    # earlier creation time could give it another one.
    has_slots = job.definition.repeat or next_us is not None or first_us is not None
    try:
        if has_slots:
            created_us = _creation(job, now_us)
        schedule = compile_schedule(job.definition, job.uuid, created_us)
    except ScheduleError:
        schedule = None  # we can't compute its slots, so its cursor stays

    # 3. Move the cursor back to the first slot after `since_us`, but never forward.
    if job.enabled and has_slots and schedule is not None:
        slots = [slot for slot in (next_us, schedule.next_us(since_us)) if slot is not None]
        next_us = min(slots, default=None)
    return Rewind(
        job_id=job.id,
        version=job.version,
        cursor_us=job.next_slot_us,
        since_us=since_us,
        created_us=created_us,
        next_slot_us=next_us,
        kept=kept_parts,
    )


def _parts(job: Job, versions: Sequence[JobVersion], range_us: int) -> Iterator[RangePart]:
    """Split the range that begins at ``range_us``: a part for each earlier version in it."""
    # `slots_us` returns only later slots, so the first part starts with the range's own slot.
    slots = [range_us]
    for version, following in pairwise(versions):
        if following.since_us < range_us:
            continue
        schedule = readable_schedule(replace(job, definition=version.definition))
        if version.enabled and schedule is not None:
            after_us = max(range_us, version.since_us)
            slots += schedule.slots_us(after_us, UNDECIDED_MAX, following.since_us)
        if slots:
            yield RangePart(range_us, version.version, slots[0], slots[-1], len(slots))
        slots = []


def _creation(job: Job, now_us: int) -> int:
    """Return a creation time that is not after ``now_us``, and doesn't shift the slots.

    By default, an interval such as ``--every 1h`` counts from the job's creation, and has no slots
    before it. We move that time back by whole intervals, so that the job keeps its minute. Any
    other job is simply treated as created now. Raises ScheduleError.
    """
    schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    if job.created_us <= now_us or schedule is None:
        return min(job.created_us, now_us)

    # Without its bounds, jitter and exclusions, an interval has the rule ("every", its length, the
    # time from which it counts).
    core, _ = schedule.core()
    kind, *arguments = core.rule()
    if kind != "every":
        return now_us
    interval_us, anchor_us, *_ = arguments
    if anchor_us != job.created_us:
        return now_us
    since_last_slot_us = (now_us - job.created_us) % int(interval_us)
    return now_us - since_last_slot_us
