"""Plans what happens to the slots of due jobs: step 2 of the run loop. It uses no database.

The rules are in ``domain/ledger/planner.py``. This module gives them what only the node knows:
whether it can run a job, whether it has capacity, and whether the job's active runs are certain.
A ``SlotPlan`` has the ``Decision`` for one job, if one can be made now.
"""

import logging
from collections import Counter
from collections.abc import Collection

from msgspec.structs import replace

from everbell.domain.holds import Hold
from everbell.domain.ledger.decision import DueJob
from everbell.domain.ledger.pauses import BLOCKED_S
from everbell.domain.ledger.planner import PLANNING_ERRORS, PlannerOptions, SlotPlan, plan
from everbell.domain.machines.machines import matches
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import US
from everbell.engine.base.dependencies import RunEvents
from everbell.engine.job_cache.catalog import Catalog, Entry
from everbell.engine.job_cache.decided_jobs import DecidedJobs
from everbell.engine.job_cache.quarantine import Quarantine
from everbell.engine.results.finisher import Finisher
from everbell.engine.running.inflight import InFlight

log = logging.getLogger(__name__)

SLOTS_PER_ITERATION = 20_000
"""How many slots to decide before other services get their turn; an outage leaves many."""


class SlotPlanner:
    """Plans due jobs. ``labels`` are those of this node; None = it isn't a worker."""

    def __init__(
        self,
        options: PlannerOptions,
        *,
        catalog: Catalog,
        inflight: InFlight,
        finisher: Finisher,
        quarantine: Quarantine,
        decided: DecidedJobs,
        events: RunEvents,
        labels: tuple[str, ...] | None,
    ) -> None:
        self._options = options
        self._catalog = catalog
        self._inflight = inflight
        self._finisher = finisher
        self._quarantine = quarantine
        self._decided = decided
        self._events = events
        self._labels = labels or ()
        self._is_worker = labels is not None
        self._without_ranges: set[int] = set()

    def avoid_ranges(self, job_id: int) -> None:
        """Give each slot of a job its own row in the next plan.

        Many skipped or missed slots in a row are normally stored as one *range*. The database has
        just refused such a range, because one of its slots has a row already.
        """
        self._without_ranges.add(job_id)

    def plan_jobs(
        self,
        due: list[DueJob],
        now_us: int,
        *,
        free: int,
        claims_ahead: bool,
        planned_holds: Collection[Hold],
    ) -> list[tuple[DueJob, SlotPlan]]:
        """Return the jobs with their plans, stopping early after ``SLOTS_PER_ITERATION`` slots.

        After ``free`` slots were claimed, those of further jobs are queued. With ``claims_ahead``,
        slots are decided shortly before they are due.

        ``planned_holds`` were set up in advance, as for a maintenance window, and their
        ``created_us`` is their start. Slots from that start on stay undecided, because the choice
        at the hold's release says whether they run.
        """
        options = self._options if claims_ahead else replace(self._options, look_ahead_us=0)
        horizon_us = now_us + options.look_ahead_us
        planned_holds = [hold for hold in planned_holds if hold.created_us <= horizon_us]
        outdated = self._finisher.outdated(due)
        # Count each job's runs that only wait for this node's limits. If they alone make a slot be
        # skipped, its reason is `backlog` instead of `overlap`.
        ready = self._inflight.select("ready")
        waiting = Counter(run.key.job_id for run in ready if run.attempt == 1)

        plans: list[tuple[DueJob, SlotPlan]] = []
        slots_left = SLOTS_PER_ITERATION
        for job in due:
            if slots_left <= 0:
                break
            if job.id in waiting:
                job = replace(job, waiting=waiting[job.id])  # noqa: PLW2901
            job_plan = self._plan(job, now_us, options, planned_holds, is_full=free <= 0)

            # The database may count a run as active although it has ended: its result wasn't stored
            # when the job was read, or its node has died and recovery hasn't got to it. Don't skip
            # a slot or replace a run because of that, but plan the job again shortly.
            may_count_ended_runs = job.id in outdated or self._events.is_recovering()
            if may_count_ended_runs and job_plan.skips_or_replaces:
                job_plan = SlotPlan(None, wait_until_us=now_us + int(BLOCKED_S * US))
            plans.append((job, job_plan))
            decision = job_plan.decision
            if decision is not None:
                free -= len(decision.claims)
                slots_left -= len(decision.claims) + sum(
                    slot.count for slot in decision.unclaimed_slots
                )
        return plans

    def _plan(
        self,
        job: DueJob,
        now_us: int,
        options: PlannerOptions,
        planned_holds: Collection[Hold],
        *,
        is_full: bool,
    ) -> SlotPlan:
        """Plan a job's slots. If that fails, leave the job to other nodes."""
        entry = self._catalog.get(job.id, job.version)
        if entry is None:
            return SlotPlan(None)  # the job has changed since it was found due
        if entry.problem:
            self._quarantine.leave_to_others(job, entry)
            return SlotPlan(None)
        try:
            wait = self._why_not_here(entry, is_full=is_full)
            if wait is not None:
                options = replace(options, waits=wait)
            # Under `--misfire skip`, a slightly late slot still runs if a node was up at its time.
            # For a job that runs on another machine, ask whether that machine was up too.
            taken_since_us = self._decided.since_us(entry.job.definition.run_on)
            if taken_since_us:
                options = options.up_from(taken_since_us)
            if job.id in self._without_ranges:
                self._without_ranges.discard(job.id)
                options = replace(options, ranges=False)
            if planned_holds:
                starts_us = [hold.created_us for hold in planned_holds if hold.covers(entry.job)]
                options = replace(options, held_from_us=min(starts_us, default=None))
            return plan(job, entry.job.definition, entry.schedule, now_us, options)
        except PLANNING_ERRORS as error:
            log.exception("job %s can't be planned", job.id, extra={"job_id": job.id})
            entry = self._catalog.reject(entry, f"can't be planned: {error}")
            self._quarantine.leave_to_others(job, entry)
            return SlotPlan(None)

    def _why_not_here(self, entry: Entry, *, is_full: bool) -> Wait | None:
        """Return why this node leaves a job's slots in the queue; None = nothing prevents them."""
        run_on = entry.job.definition.run_on
        if run_on and not matches(run_on, self._labels):
            return Wait.MACHINE
        if entry.job.id in self._catalog.unsupported:  # this node lacks the job's function
            return Wait.FUNCTION
        wait = self._inflight.ready.backlog_cause(entry.lane)
        if wait is not None:
            return wait
        return Wait.NODE_QUEUE if is_full and self._is_worker else None
