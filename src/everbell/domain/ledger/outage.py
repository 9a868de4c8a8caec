"""Simulates an outage for a job: the real planner with a simulated clock. Pure.

``everbell simulate --down 01:00-05:00`` uses this to show, say, that the 02:30 run is caught up at
05:00. Like a real node, the simulation claims each slot a little before its time (the
*look-ahead*).
"""

import math
from collections.abc import Sequence
from typing import Literal, NamedTuple

from msgspec.structs import replace

from everbell.domain.jobs.definition import Definition
from everbell.domain.ledger.decision import Decision, DueJob
from everbell.domain.ledger.planner import PlannerOptions, plan
from everbell.domain.reasons import ReasonCode
from everbell.domain.record import Record
from everbell.domain.run import Trigger
from everbell.domain.schedule import Schedule

STEPS_MAX = 5_000
"""Maximum steps for one job; the result shows if there are more."""


class Outage(NamedTuple):
    """No node is running in ``[from_us, to_us)``."""

    from_us: int
    to_us: int


class SimulatedSlot(Record, frozen=True):
    """What happens to a slot, or to ``count`` slots up to ``until_us``.

    - ``runs`` (on time), ``late`` and ``catch_up``: it starts at ``at_us``.
    - ``again``: it was running when the nodes stopped, and runs again at ``at_us``.
    - ``lost``: the same, but the job doesn't allow a second start.
    - ``skipped`` and ``missed``: it doesn't run, for ``reason``.
    - ``cancelled``: a newer run replaces it.
    """

    slot_us: int
    what: Literal["runs", "late", "catch_up", "again", "lost", "skipped", "missed", "cancelled"]
    at_us: int | None = None
    reason: str = ""
    until_us: int | None = None
    count: int = 1


class _Active(NamedTuple):
    slot_us: int
    end_us: int


class _Queued(NamedTuple):
    slot_us: int
    trigger: Trigger


class OutageSimulation:
    """Simulates one job during outages. Use one object per job.

    Every run lasts ``takes_us``. The clock jumps from one step to the next: a step is a time at
    which the planner is called. ``complete`` is False if the simulation stopped at ``STEPS_MAX``.
    """

    def __init__(
        self, definition: Definition, schedule: Schedule, limits: PlannerOptions, takes_us: int
    ) -> None:
        self._definition = definition
        self._schedule = schedule
        self._limits = limits
        self._takes_us = takes_us
        self._max_active = None if definition.overlap == "allow" else max(definition.max_running, 1)
        # The next slot that the planner has to decide; None = the schedule has ended.
        self._cursor: int | None = None
        self._active: list[_Active] = []
        self._queue: list[_Queued] = []
        # Set if the next slot can't be decided ahead of time: when to call the planner again.
        self._postponed_until_us: int | None = None
        self.outcomes: list[SimulatedSlot] = []
        self.complete = True

    def run(self, outages: Sequence[Outage]) -> list[SimulatedSlot]:
        """Return the outcomes from the last slot before the first outage to the first one after."""
        first_outage_us = outages[0].from_us
        slot_before_us = self._schedule.previous_us(first_outage_us)
        begin_us = first_outage_us - 1 if slot_before_us is None else slot_before_us
        if self._max_active != 1:  # the runs of earlier slots may still be active too
            begin_us = min(begin_us, first_outage_us - self._takes_us)
        self._cursor = self._schedule.next_us(begin_us - 1)
        now_us = begin_us - self._limits.look_ahead_us
        slot_after_us = self._schedule.next_us(outages[-1].to_us)
        for _ in range(STEPS_MAX):
            step_us = self._next_step(now_us)
            if step_us is None or (step_us > now_us and self._is_over(step_us, slot_after_us)):
                # After a schedule's last slot, no step reaches the outages that follow.
                for outage in outages:
                    self._interrupt(outage)
                return self._in_order()
            now_us = self._next_uptime(max(step_us, now_us), outages)
            self._finish(now_us)
            self._start_queued(now_us)
            self._decide(now_us, outages)
        self.complete = False
        return self._in_order()

    def _in_order(self) -> list[SimulatedSlot]:
        return sorted(self.outcomes, key=lambda fate: (fate.slot_us, fate.at_us or math.inf))

    def _is_over(self, step_us: int, slot_after_us: int | None) -> bool:
        """Return whether the queue is empty and the first slot after the outages has passed."""
        if self._queue or slot_after_us is None:
            return False
        return step_us > slot_after_us and (self._cursor is None or self._cursor > slot_after_us)

    def _next_step(self, now_us: int) -> int | None:
        """Return the next time at which something can happen; None = nothing is left to do."""
        steps = []
        # The end of a run matters only if a queued run or a postponed slot waits for it.
        if self._queue or self._postponed_until_us is not None:
            steps = [max(run.end_us, now_us) for run in self._active]  # it may take no time
        if self._postponed_until_us is not None:
            steps.append(max(self._postponed_until_us, now_us))
        elif self._cursor is not None:
            steps.append(self._cursor - self._limits.look_ahead_us)
        if self._queue and not steps:
            steps.append(now_us)
        return min(steps, default=None)

    def _next_uptime(self, now_us: int, outages: Sequence[Outage]) -> int:
        """Return when the next node is running, and interrupt runs that an outage ended before."""
        for outage in outages:
            if outage.from_us <= now_us < outage.to_us:
                now_us = outage.to_us
        for outage in outages:
            if outage.to_us <= now_us:
                self._interrupt(outage)
        return now_us

    def _interrupt(self, outage: Outage) -> None:
        """Lose or repeat the runs that were active when an outage began."""
        for run in list(self._active):
            started_us = run.end_us - self._takes_us
            if not (started_us < outage.from_us < run.end_us):
                continue
            self._active.remove(run)
            if self._definition.delivery == "at_most_once":
                self.outcomes.append(
                    SimulatedSlot(slot_us=run.slot_us, what="lost", reason=ReasonCode.NODE_DIED)
                )
                continue
            again_us = outage.to_us
            self._active.append(_Active(run.slot_us, again_us + self._takes_us))
            self.outcomes.append(
                SimulatedSlot(
                    slot_us=run.slot_us, what="again", at_us=again_us, reason=ReasonCode.NODE_DIED
                )
            )

    def _finish(self, now_us: int) -> None:
        self._active = [run for run in self._active if run.end_us > now_us]

    def _start_queued(self, now_us: int) -> None:
        while self._queue and (self._max_active is None or len(self._active) < self._max_active):
            queued = self._queue.pop(0)
            self._start(queued.slot_us, queued.trigger, now_us)

    def _start(self, slot_us: int, trigger: Trigger, at_us: int) -> None:
        is_late = at_us - slot_us > self._limits.grace_us
        outcome: Literal["runs", "late", "catch_up"] = "late" if is_late else "runs"
        if trigger == "catch_up":
            outcome = "catch_up"
        self._active.append(_Active(slot_us, at_us + self._takes_us))
        self.outcomes.append(SimulatedSlot(slot_us=slot_us, what=outcome, at_us=at_us))

    def _decide(self, now_us: int, outages: Sequence[Outage]) -> None:
        """Call the planner if the next slot is near enough, and apply its decision."""
        self._postponed_until_us = None
        cursor = self._cursor
        if cursor is None:
            return
        look_ahead_us = self._look_ahead_us(now_us, outages)
        if cursor > now_us + look_ahead_us:
            if cursor <= now_us + self._limits.look_ahead_us:
                # Only the coming outage keeps the node from claiming this slot now.
                self._postponed_until_us = cursor
            return
        due = DueJob(
            id=0,
            version=1,
            project_id=0,
            next_slot_us=cursor,
            active=len(self._active),
            queued=len(self._queue),
        )
        limits = replace(self._limits, look_ahead_us=look_ahead_us)
        # Only this job is simulated, so assume that the jobs that it needs have succeeded.
        definition = replace(self._definition, needs=None)
        planned = plan(due, definition, self._schedule, now_us, limits)
        self._postponed_until_us = planned.wait_until_us
        if planned.decision is not None:
            self._apply_decision(planned.decision, now_us)
        if planned.replace:
            self._replace()
        self._start_queued(now_us)

    def _look_ahead_us(self, now_us: int, outages: Sequence[Outage]) -> int:
        """Return how far ahead a node claims slots: never beyond its last moment of uptime."""
        look_ahead_us = self._limits.look_ahead_us
        for outage in outages:
            if outage.from_us > now_us:
                uptime_left_us = outage.from_us - now_us - 1
                look_ahead_us = min(look_ahead_us, uptime_left_us)
        return max(look_ahead_us, 0)

    def _apply_decision(self, decision: Decision, now_us: int) -> None:
        for slot in decision.unclaimed_slots:
            if slot.state == "queued":
                self._queue.append(_Queued(slot.slot_us, slot.trigger))
                continue
            self.outcomes.append(
                SimulatedSlot(
                    slot_us=slot.slot_us,
                    what=slot.state,
                    reason=slot.reason,
                    until_us=slot.until_us,
                    count=slot.count,
                )
            )
        for claim in decision.claims:
            self._start(claim.slot_us, claim.trigger, max(claim.due_us, now_us))
        self._cursor = decision.next_slot_us

    def _replace(self) -> None:
        """Apply the overlap policy ``replace``: only the newest waiting run continues."""
        cancelled = [run.slot_us for run in self._active]
        cancelled += [queued.slot_us for queued in self._queue[:-1]]
        self._active.clear()
        del self._queue[:-1]
        self.outcomes += [
            SimulatedSlot(slot_us=slot, what="cancelled", reason=ReasonCode.REPLACED)
            for slot in cancelled
        ]
