"""Decides the slots of a due job from its definition, its cursor and the time. Pure.

``passed_slots`` chooses the slots that should run, and ``overlap`` claims, queues or skips those.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from everbell.domain.errors import LimitError
from everbell.domain.job import US, Definition, Misfire, Record
from everbell.domain.ledger.decision import (
    Claim,
    Decision,
    DueJob,
    SlotDecision,
)
from everbell.domain.ledger.overlap import QUEUE_MAX, Fire, OverlapRule
from everbell.domain.ledger.passed_slots import Stretch, choose, stretches
from everbell.domain.run import UNDECIDED_MAX
from everbell.domain.runs.waiting import Wait
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.zone_updates import zone_shift_us

SLOTS_MAX = 20_000
"""Slots of one job that are decided in one pass; a longer backlog takes several passes."""
SINGLE_ROWS_MAX = 10
"""If more slots than this in a row are skipped or missed, they share one row."""
STALL_US = 60 * US
"""Under ``skip``, a slot is on time for this long if a node was up, as in cron."""
PLANNING_ERRORS = (ValueError, OverflowError, ArithmeticError)
"""What ``plan`` may raise for a job with extreme values; this must not stop a node."""


class PlannerOptions(Record, frozen=True):
    """How far ahead slots are claimed, and how late they may be before the misfire policy decides.

    ``ranges`` False = one row for each slot, because the store has rows within a range. ``waits``:
    why the node can't start the runs itself; slots are then queued when they are due, for any node
    that can. None = they are claimed ahead. ``up_since_us``: from when
    ``STALL_US`` applies; None = the user has chosen the grace. ``held_from_us``: the start of a
    planned hold; slots from then on stay undecided, for its release.
    """

    look_ahead_us: int
    grace_us: int
    ranges: bool = True
    waits: Wait | None = None
    up_since_us: int | None = None
    held_from_us: int | None = None

    def up_from(self, since_us: int) -> PlannerOptions:
        """Return the options for a job whose runs no machine could take before this time."""
        if self.up_since_us is None:
            return self
        return replace(self, up_since_us=max(self.up_since_us, since_us))


class Plan(Struct, frozen=True):
    """A decision, and when to plan again.

    ``wait_until_us``: the time of the next slot, which can't be decided earlier because a run is
    still active. ``replace``: cancel the job's active runs in favour of the one that was queued.
    ``decision`` None = there is nothing to store yet.
    """

    decision: Decision | None
    wait_until_us: int | None = None
    replace: bool = False

    @property
    def skips_or_replaces(self) -> bool:
        """Whether a slot is skipped, or a run is cancelled, because too many runs are active."""
        marks = self.decision.marks if self.decision is not None else ()
        skipped = {mark.reason for mark in marks if mark.state == "skipped"}
        return self.replace or bool(skipped & {"overlap", "backlog"})


def plan(
    due: DueJob,
    definition: Definition,
    schedule: Schedule | None,
    now_us: int,
    limits: PlannerOptions,
) -> Plan:
    """Decide every slot of ``due`` from its cursor up to the look-ahead.

    Marks are sorted by time. The cursor never moves past an undecided slot.
    """
    if schedule is None:
        return Plan(_decision(due, None, [], []))
    # If new rules of the time zone have moved the slot later, it must not run at both times. A slot
    # that has moved earlier runs at its stored time, because the new one has passed.
    shift_us = zone_shift_us(schedule, due.next_slot_us)
    if shift_us > 0:
        return Plan(_decision(due, due.next_slot_us + shift_us, [], []))
    if due.releases:
        releases = [release.seen_at(now_us) for release in due.releases]
        releases.sort(key=lambda release: release.until_us)
        due = replace(due, releases=tuple(releases))
    horizon_us = now_us + limits.look_ahead_us
    if limits.held_from_us is not None:
        if due.next_slot_us >= limits.held_from_us:
            return Plan(None, due.next_slot_us)
        horizon_us = min(horizon_us, limits.held_from_us - 1)
    slots = _slots(due.next_slot_us, schedule, horizon_us)
    if len(slots) > SLOTS_MAX:
        oldest = stretches(slots, due.releases)[0]
        slots = oldest.slots
        if len(slots) > SLOTS_MAX:
            return _drop_backlog(
                due, definition.misfire, oldest, schedule, now_us, ranges=limits.ranges
            )
    if definition.misfire.policy == "skip" and slots[0] < now_us - limits.grace_us:
        passed_count = bisect_left(slots, now_us + 1)
        limits = _after_stall(slots[passed_count - 1], schedule, now_us, limits)
    fires, marks = _fires_and_marks(due, definition, slots, now_us, limits)

    overlap = OverlapRule(due, definition, schedule, now_us, limits.waits)
    wait_until_us = None
    for fire in fires:
        if not overlap.decide(fire):
            wait_until_us = fire.slot_us
            marks = [mark for mark in marks if mark.slot_us < fire.slot_us]
            break
    if wait_until_us == due.next_slot_us:
        return Plan(None, wait_until_us)
    marks = sorted([*marks, *overlap.marks], key=lambda mark: mark.slot_us)
    cursor_us = wait_until_us if wait_until_us is not None else schedule.next_us(slots[-1])
    return Plan(_decision(due, cursor_us, overlap.claims, marks), wait_until_us, overlap.replaces)


def _after_stall(
    slot_us: int, schedule: Schedule, now_us: int, limits: PlannerOptions
) -> PlannerOptions:
    """Extend the grace to the latest passed slot, unless the next slot is nearer."""
    late_us = now_us - slot_us
    next_us = schedule.next_us(slot_us)
    was_up = limits.up_since_us is not None and limits.up_since_us <= slot_us
    if was_up and late_us <= STALL_US and (next_us is None or late_us <= next_us - now_us):
        return replace(limits, grace_us=max(late_us, limits.grace_us))
    return limits


def _slots(cursor_us: int, schedule: Schedule, until_us: int) -> list[int]:
    return [cursor_us, *schedule.slots_us(cursor_us, SLOTS_MAX, until_us)]


def _drop_backlog(
    due: DueJob,
    misfire: Misfire,
    backlog: Stretch,
    schedule: Schedule,
    now_us: int,
    *,
    ranges: bool,
) -> Plan:
    """Give up the oldest part of a backlog that is too long for one pass.

    The newest slots, which may still run, are decided in the next pass.
    """
    wanted = max(misfire.max_catch_up, 1) if backlog.decider == "policy" else QUEUE_MAX
    keep = min(wanted, SLOTS_MAX // 2)
    dropped = [slot for slot in backlog.slots[:-keep] if slot <= now_us]
    if not dropped:
        return Plan(None, backlog.slots[0])
    marks = _marks(dropped, *backlog.fate, ranges=ranges)
    return Plan(_decision(due, schedule.next_us(dropped[-1]), [], marks))


def _fires_and_marks(
    due: DueJob, job: Definition, slots: list[int], now_us: int, limits: PlannerOptions
) -> tuple[list[Fire], list[SlotDecision]]:
    """Return the slots that should run, and the rows of the others."""
    if not due.releases and slots[0] >= now_us - limits.grace_us:  # the usual case
        return [Fire(slot, "schedule") for slot in slots], []
    choice = choose(stretches(slots, due.releases), job, now_us, limits.grace_us)
    marks: list[SlotDecision] = []
    for stretch in choice.dropped:
        marks += _marks(stretch.slots, *stretch.fate, ranges=limits.ranges)
    return choice.fires, marks


def quarantine(due: DueJob, reason: str) -> Plan:
    """Return the plan for a job whose slots can't be computed."""
    return Plan(replace(_decision(due, None, [], []), quarantine=reason))


def due_slots(
    cursor_us: int | None, schedule: Schedule | None, now_us: int, *, ranges: bool
) -> list[int]:
    """Return the undecided slots up to ``now_us`` of a job that is being changed.

    Raises LimitError if there are more than ``UNDECIDED_MAX`` (``SLOTS_MAX`` without ``ranges``).
    """
    if schedule is None or cursor_us is None or cursor_us > now_us:
        return []
    limit = UNDECIDED_MAX if ranges else SLOTS_MAX
    slots = [cursor_us, *schedule.slots_us(cursor_us, limit, now_us)]
    if len(slots) > limit:
        raise LimitError(
            f"more than {limit} slots of the job are undecided",
            hint="release or resolve it first, and let a node account for them",
        )
    return slots


def skip_marks(slots: list[int], reason: str, *, ranges: bool) -> list[SlotDecision]:
    """Return the rows that skip consecutive slots; ``ranges`` False = one row for each."""
    return _marks(slots, "skipped", reason, ranges=ranges)


def _marks(
    slots: list[int], state: Literal["skipped", "missed"], reason: str, *, ranges: bool
) -> list[SlotDecision]:
    """Return a mark for each slot, or one for all if there are many."""
    if len(slots) <= SINGLE_ROWS_MAX or not ranges:
        return [SlotDecision(slot_us=slot, state=state, reason=reason) for slot in slots]
    whole = SlotDecision(
        slot_us=slots[0], state=state, reason=reason, until_us=slots[-1], count=len(slots)
    )
    return [whole]


def _decision(
    due: DueJob, next_slot_us: int | None, claims: list[Claim], marks: list[SlotDecision]
) -> Decision:
    return Decision(
        job_id=due.id,
        project_id=due.project_id,
        version=due.version,
        cursor_us=due.next_slot_us,
        next_slot_us=next_slot_us,
        claims=tuple(claims),
        marks=tuple(marks),
    )
