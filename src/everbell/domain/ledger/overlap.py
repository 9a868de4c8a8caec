"""The overlap rule: whether a slot that should run is claimed, queued or skipped. Pure."""

from __future__ import annotations

from msgspec import Struct

from everbell.domain.job import Definition
from everbell.domain.ledger.decision import Claim, DueJob, SlotDecision
from everbell.domain.pipelines.needs import wait_us
from everbell.domain.run import Trigger
from everbell.domain.runs.waiting import WAIT_BY_REASON, Wait
from everbell.domain.schedule import Schedule

QUEUE_MAX = 1000
"""Maximum queued runs of one job; further slots are skipped."""


class Fire(Struct, frozen=True):
    """A slot that should run.

    ``is_latest_missed``: the misfire policy ``latest`` has chosen it. ``follows_catch_ups``: it is
    the first slot after a hold whose slots catch up, so it waits for them under every policy.
    """

    slot_us: int
    trigger: Trigger
    is_latest_missed: bool = False
    follows_catch_ups: bool = False


class OverlapRule:
    """Decides the slots of one job in order, and counts what each adds. Use one for each plan.

    The results are ``claims``, ``marks``, and whether a slot ``replaces`` older runs.
    ``node_wait``: why this node can't start the job's runs itself; None = it can.
    """

    def __init__(
        self, due: DueJob, job: Definition, schedule: Schedule, now_us: int, node_wait: Wait | None
    ) -> None:
        self._due = due
        self._job = job
        self._schedule = schedule
        self._now_us = now_us
        self._limit = None if job.overlap == "allow" else max(job.max_running, 1)
        # Why the job's runs go through the queue, even if it has no other runs.
        self._wait = node_wait
        if job.needs:
            self._wait = Wait.NEEDED_JOBS
        elif job.limits:
            self._wait = Wait.SHARED_LIMIT
        self._active = due.active
        self._queued = due.queued
        self.claims: list[Claim] = []
        self.marks: list[SlotDecision] = []
        self.replaces = False

    def decide(self, fire: Fire) -> bool:
        """Decide one slot; return False if it can't be decided before its time."""
        own_wait = self._wait_for_own_runs()
        if own_wait is None and self._wait is None:
            self._claim(fire)
            return True
        # Like a claim, a slot that waits for other jobs is stored ahead if nothing is in its way.
        is_stored_ahead = self._job.needs is not None and own_wait is None and not self._queued
        if fire.slot_us > self._now_us and not is_stored_ahead:
            return False  # what is in its way may still end in time

        if self._may_skip(fire) and self._is_full():
            is_running = self._active > self._due.waiting
            self._skip(fire, "overlap" if is_running else "backlog")
        elif self._queued >= QUEUE_MAX:
            self._skip(fire, "queue_full")
        else:
            self._queue(fire, own_wait)
        return True

    def _wait_for_own_runs(self) -> Wait | None:
        """Return how the job's other runs are in the way of a new one; None = they aren't."""
        if self._limit is not None and self._active >= self._limit:
            return Wait.OVERLAP
        if self._queued and self._job.overlap in {"queue", "replace"}:
            return Wait.QUEUE
        return None

    def _follows_catch_ups(self, fire: Fire) -> bool:
        is_next_slot = fire.slot_us == self._due.next_slot_us
        return fire.follows_catch_ups or (is_next_slot and self._due.follows_catch_ups)

    def _may_skip(self, fire: Fire) -> bool:
        """Return whether the slot is skipped, instead of queued, if the job is full."""
        if self._job.overlap != "skip" or self._follows_catch_ups(fire):
            return False
        # Slots that catch up wait for their turn, but `latest` asks for only one of them.
        is_surplus = fire.is_latest_missed and self._due.has_late_run
        return fire.trigger == "schedule" or is_surplus

    def _is_full(self) -> bool:
        # A stranded run had no node during an outage, so it wasn't running.
        unfinished = self._active + self._queued - self._due.stranded
        return self._limit is not None and unfinished >= self._limit

    def _claim(self, fire: Fire) -> None:
        due_us = max(fire.slot_us, 0)
        self.claims.append(
            Claim(slot_us=fire.slot_us, due_us=due_us, trigger=fire.trigger, max_active=self._limit)
        )
        self._active += 1

    def _skip(self, fire: Fire, reason: str) -> None:
        self.marks.append(
            SlotDecision(slot_us=fire.slot_us, state="skipped", reason=reason, trigger=fire.trigger)
        )

    def _queue(self, fire: Fire, own_wait: Wait | None) -> None:
        if own_wait and self._job.overlap == "replace" and not self._follows_catch_ups(fire):
            self.replaces = True
        wait = own_wait or self._wait
        assert wait is not None  # otherwise the slot was claimed
        due_us = None
        if self._job.needs is not None:
            # Such a run is due when it gives up waiting. The jobs that it needs make it due sooner.
            wait = Wait.NEEDED_JOBS
            next_us = self._schedule.next_us(fire.slot_us)
            longest_us = wait_us(self._job.needs, fire.slot_us, next_us)
            due_us = max(fire.slot_us, self._now_us) + longest_us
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
        self._queued += 1
