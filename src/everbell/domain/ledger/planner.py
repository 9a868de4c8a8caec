"""Decides the slots of a due job from its definition, its cursor and the time. Pure."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterable
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from everbell.domain.errors import LimitError
from everbell.domain.job import US, Definition, Misfire, Record
from everbell.domain.ledger.decision import (
    Claim,
    Decision,
    DueJob,
    Release,
    SlotDecision,
)
from everbell.domain.pipelines.needs import wait_us
from everbell.domain.run import UNDECIDED_MAX, Trigger
from everbell.domain.runs.waiting import WAIT_BY_REASON, Wait
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.zone_updates import zone_shift_us

SLOTS_MAX = 20_000
"""Slots of one job that are decided in one pass; a longer backlog takes several passes."""
SINGLE_ROWS_MAX = 10
"""If more slots than this in a row are skipped or missed, they share one row."""
QUEUE_MAX = 1000
"""Maximum queued runs of one job; further slots are skipped."""
STALL_US = 60 * US
"""Under ``skip``, a slot is on time for this long if a node was up, as in cron."""
PLANNING_ERRORS = (ValueError, OverflowError, ArithmeticError)
"""What ``plan`` may raise for a job with extreme values; this must not stop a node."""


class PlannerOptions(Record, frozen=True):
    """How far ahead slots are claimed, and how late they may be before the misfire policy decides.

    ``ranges`` False = one row for each slot, because the store has rows within a range. ``waits``:
    why the node can't start the runs itself; slots are then queued when they are due, for any node
    that can. None = they are claimed ahead. ``up_since_us``: from when
    ``STALL_US`` applies; None = the user has chosen the grace.
    """

    look_ahead_us: int
    grace_us: int
    ranges: bool = True
    waits: Wait | None = None
    up_since_us: int | None = None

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


class _Fire(Struct, frozen=True):
    slot_us: int
    trigger: Trigger
    is_latest_missed: bool = False


class _HeldSlots(Struct, frozen=True):
    """The slots that one release decides."""

    release: Release
    slots: list[int]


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
    slots = _slots(due.next_slot_us, schedule, horizon_us)
    if len(slots) > SLOTS_MAX:
        held, rest = _by_release(slots, due.releases)
        slots = held[0].slots if held else rest
        if len(slots) > SLOTS_MAX:
            return _drop_backlog(
                due, definition.misfire, slots, schedule, now_us, ranges=limits.ranges
            )
    if definition.misfire.policy == "skip" and slots[0] < now_us - limits.grace_us:
        passed_count = bisect_left(slots, now_us + 1)
        limits = _after_stall(slots[passed_count - 1], schedule, now_us, limits)
    fires, marks = _choose(due, definition.misfire, slots, now_us, limits)
    return _Overlap(due, definition, now_us, limits).settle(slots, fires, marks, schedule)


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


def effective_releases(releases: Iterable[Release]) -> list[Release]:
    """Return the releases after which the job could run again, in the order of their ends.

    A release during another hold doesn't count, because the job is still held. ``releases`` are in
    the order of their ends.
    """
    effective: list[Release] = []
    held_from_us: float = math.inf
    for release in reversed(list(releases)):
        if release.until_us <= held_from_us:
            effective.append(release)
        held_from_us = min(held_from_us, release.from_us)
    return effective[::-1]


def _by_release(
    slots: list[int], releases: Iterable[Release]
) -> tuple[list[_HeldSlots], list[int]]:
    """Split slots by the release that decides them; the misfire policy decides the rest.

    Each release decides the slots that were undecided at its time, even if nodes only process it
    later, after another hold or release.
    """
    held: list[_HeldSlots] = []
    begin = 0
    for release in effective_releases(releases):
        end = bisect_left(slots, release.until_us, begin)
        if end > begin:
            held.append(_HeldSlots(release, slots[begin:end]))
            begin = end
    return held, slots[begin:]


def _drop_backlog(
    due: DueJob,
    misfire: Misfire,
    slots: list[int],
    schedule: Schedule,
    now_us: int,
    *,
    ranges: bool,
) -> Plan:
    """Mark the oldest part of a backlog that is too long for one pass as missed.

    The newest slots, which the policy may still run, are decided in the next pass. A release
    decides either all of its slots or none.
    """
    is_released = bool(due.releases) and slots[0] < due.releases[-1].until_us
    wanted = QUEUE_MAX if is_released else max(misfire.max_catch_up, 1)
    keep = min(wanted, SLOTS_MAX // 2)
    dropped = [slot for slot in slots[: len(slots) - keep] if slot <= now_us]
    if not dropped:
        return Plan(None, slots[0])
    if is_released:
        marks = _marks(dropped, "skipped", "held", ranges=ranges)
    else:
        marks = _marks(dropped, "missed", "misfire", ranges=ranges)
    return Plan(_decision(due, schedule.next_us(dropped[-1]), [], marks))


def _choose(
    due: DueJob, misfire: Misfire, slots: list[int], now_us: int, limits: PlannerOptions
) -> tuple[list[_Fire], list[SlotDecision]]:
    """Split slots into those to run and those to mark."""
    if not due.releases and slots[0] >= now_us - limits.grace_us:
        return [_Fire(slot, "schedule") for slot in slots], []
    fires: list[_Fire] = []
    marks: list[SlotDecision] = []
    held, rest = _by_release(slots, due.releases)
    for group in held:
        to_run = _released(group.release.choice, group.slots)
        fires += [_Fire(slot, "catch_up") for slot in to_run]
        marks += _marks(_without(group.slots, to_run), "skipped", "held", ranges=limits.ranges)
    overdue = rest[: bisect_left(rest, now_us - limits.grace_us)]
    fresh = rest[len(overdue) :]
    has_fresh_past = bool(fresh) and fresh[0] <= now_us
    to_run = caught_up_slots(misfire, overdue, now_us, superseded=has_fresh_past)
    is_latest_missed = misfire.policy == "latest"
    fires += [_Fire(slot, "catch_up", is_latest_missed) for slot in to_run]
    fires += [_Fire(slot, "schedule") for slot in fresh]
    marks += _marks(_without(overdue, to_run), "missed", "misfire", ranges=limits.ranges)
    return fires, marks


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


def _without(slots: list[int], taken: list[int]) -> list[int]:
    """Return the slots without ``taken``, which are always the newest ones."""
    return slots[: len(slots) - len(taken)]


def _released(choice: str, held: list[int]) -> list[int]:
    if choice == "each":
        return held[-QUEUE_MAX:]
    return held[-1:] if choice == "once" else []


def caught_up_slots(
    misfire: Misfire, overdue: list[int], now_us: int, *, superseded: bool
) -> list[int]:
    """Return the overdue slots that still run. ``superseded``: a newer slot runs on time."""
    in_window = [slot for slot in overdue if slot >= now_us - int(misfire.window_s * US)]
    if misfire.policy == "all":
        return in_window[-misfire.max_catch_up :] if misfire.max_catch_up > 0 else []
    if misfire.policy == "latest" and not superseded:
        return in_window[-1:]
    return []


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


class _Overlap:
    """Applies the overlap policy to slots in order; use one object per plan."""

    def __init__(
        self, due: DueJob, definition: Definition, now_us: int, limits: PlannerOptions
    ) -> None:
        self.due = due
        self.policy = definition.overlap
        self.limit = None if definition.overlap == "allow" else max(definition.max_running, 1)
        self.needs = definition.needs
        self.waits = limits.waits
        if self.needs:
            self.waits = Wait.NEEDED_JOBS
        elif definition.limits:
            self.waits = Wait.SHARED_LIMIT
        self.now_us = now_us
        self.active = due.active
        self.queued = due.queued
        self.claims: list[Claim] = []
        self.marks: list[SlotDecision] = []
        self.replace = False

    def settle(
        self, slots: list[int], fires: list[_Fire], marks: list[SlotDecision], schedule: Schedule
    ) -> Plan:
        """Return the decision up to the first slot that can't be decided before its time."""
        wait_until_us: int | None = None
        for fire in fires:
            if not self._take(fire, schedule):
                wait_until_us = fire.slot_us
                break
        all_marks = sorted([*marks, *self.marks], key=lambda mark: mark.slot_us)
        if wait_until_us == self.due.next_slot_us and not all_marks:
            return Plan(None, wait_until_us, self.replace)
        cursor = wait_until_us if wait_until_us is not None else schedule.next_us(slots[-1])
        return Plan(
            _decision(self.due, cursor, self.claims, all_marks), wait_until_us, self.replace
        )

    def _take(self, fire: _Fire, schedule: Schedule) -> bool:
        """Decide one slot; return False if it can't be decided before its time."""
        is_behind_queue = self.queued > 0 and self.policy in {"queue", "replace"}
        has_room = self.limit is None or self.active < self.limit
        if not is_behind_queue and has_room and not self.waits:
            self.claims.append(
                Claim(
                    slot_us=fire.slot_us,
                    due_us=max(fire.slot_us, 0),
                    trigger=fire.trigger,
                    max_active=self.limit,
                )
            )
            self.active += 1
            return True
        # Like a claim, a slot that waits for other jobs is stored ahead if nothing is in its way.
        is_free = self.needs is not None and has_room and not self.queued
        if fire.slot_us > self.now_us and not is_free:
            return False
        if self._is_overlap(fire):
            is_running = self.active > self.due.waiting
            self._skip(fire, "overlap" if is_running else "backlog")
        elif self.queued >= QUEUE_MAX:
            self._skip(fire, "queue_full")
        else:
            wait = self.waits
            if wait is None or is_behind_queue or not has_room:
                if self.policy == "replace":
                    self.replace = True
                wait = Wait.QUEUE if has_room else Wait.OVERLAP
            due_us = None
            if self.needs is not None:
                wait = Wait.NEEDED_JOBS
                longest_us = wait_us(self.needs, fire.slot_us, schedule.next_us(fire.slot_us))
                due_us = max(fire.slot_us, self.now_us) + longest_us
            self._queue(fire, wait, due_us)
            self.queued += 1
        return True

    def _is_overlap(self, fire: _Fire) -> bool:
        """Return whether ``skip`` drops the slot. Queued runs are never claimed ahead."""
        # Slots that catch up wait for their turn, but `latest` asks for only one of them.
        is_surplus = fire.is_latest_missed and self.due.has_late_run
        if self.policy != "skip" or not (fire.trigger == "schedule" or is_surplus):
            return False
        unfinished = self.active + self.queued
        limit = self.limit or 0
        # A run that had no node during an outage wasn't running. The slot waits for it instead.
        if self.due.stranded and unfinished - self.due.stranded < limit:
            return False
        return not self.waits or unfinished >= limit

    def _skip(self, fire: _Fire, reason: str) -> None:
        self.marks.append(
            SlotDecision(slot_us=fire.slot_us, state="skipped", reason=reason, trigger=fire.trigger)
        )

    def _queue(self, fire: _Fire, wait: Wait, due_us: int | None) -> None:
        is_named_by_reason = WAIT_BY_REASON[wait.reason] is wait
        self.marks.append(
            SlotDecision(
                slot_us=fire.slot_us,
                state="queued",
                reason=wait.reason,
                trigger=fire.trigger,
                due_us=due_us,
                waited_for=None if is_named_by_reason else wait.code,
            )
        )
