"""Measures the load of each shard from what this node decides and executes.

A *shard* is a fixed group of jobs that is assigned to a node as a whole. Its load has three
*resources*, each counted per hour: its *weight*, which is the seconds that its runs take, and its
two *uses*, CPU seconds and MiB times seconds. The *tally* is this node's table of recently decided
jobs. A node that gets a shard *inherits* the stored estimates of the previous owner, and uses them
until it has measured the shard itself.

A *decision* is what a node stores about a job's due slots: which run, and when the next is due. The
run loop passes in its decisions, and the finisher the results. ``engine/cluster/placement.py``
reads the loads and reports them to the database.
"""

import heapq
import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass

from everbell.domain.cluster.placement import SHARDS, shard_of, weight
from everbell.domain.cluster.resources import NO_USES, Uses
from everbell.domain.ledger.decision import Decision, DueJob
from everbell.domain.times import US
from everbell.ports.clock import Clock
from everbell.ports.store import Finish

JOBS_MAX = 50_000
"""Maximum jobs in the tally; those decided longest ago are dropped first: they weigh least."""
SMOOTHING = 0.3
"""How much the newest value counts in a moving average."""
INACTIVE_PERIODS = 3.0
INACTIVE_S = 600.0
"""A job without decisions for this long, and for three of its periods, weighs nothing."""
CHECKED_PER_CALL = 5000
"""How many jobs one call checks for inactivity."""
MIN_SHARD_CHANGE = 0.25
"""To be reported, a shard's amount must have changed by this fraction of itself."""
MIN_TOTAL_CHANGE = 0.005
"""The change must also exceed this fraction of the node's total, so tiny shards cause no writes."""
MIN_SUM_CHANGE = 0.05
"""That second condition is dropped once all changes add up to this fraction of the total."""


@dataclass(slots=True, eq=False)
class _Job:
    """A job in the tally. Its means are moving averages; see ``SMOOTHING``."""

    period_s: float
    decided_at_s: float = 0.0
    # What one run takes; None = no run has shown it yet.
    mean_duration_s: float | None = None
    mean_cpu_s: float | None = None
    mean_mib_s: float | None = None
    # What the job has added to the sums of its shard.
    weight: float = 0.0
    hourly_cpu_s: float = 0.0
    hourly_mib_s: float = 0.0


class _Resource:
    """The amount of one resource by shard: as measured here, as inherited, and as reported."""

    def __init__(self) -> None:
        self.sums = [0.0] * SHARDS
        self.inherited: dict[int, float] = {}
        self.reported: dict[int, float] = {}

    def amounts(self) -> dict[int, float]:
        """Return the amount of each known shard, and drop estimates that its sum has reached."""
        amounts = {shard: measured for shard, measured in enumerate(self.sums) if measured > 0}
        for shard, estimate in list(self.inherited.items()):
            if amounts.get(shard, 0.0) >= estimate:
                del self.inherited[shard]
            else:
                amounts[shard] = estimate
        return amounts

    def inherit(self, shards: Collection[int], stored: Mapping[int, float]) -> None:
        """Use the stored amounts of these shards as their estimates."""
        for shard in shards:
            if stored.get(shard, 0.0) > 0:
                self.inherited[shard] = stored[shard]
                self.reported[shard] = stored[shard]

    def changed(self, shards: Collection[int], amounts: Mapping[int, float]) -> Iterator[int]:
        """Yield the shards whose amount differs enough from their last report for a new one."""
        known = [shard for shard in shards if shard in amounts or shard in self.reported]
        total = sum(amounts.values())
        total_change = sum(
            amounts.get(shard, 0.0) - self.reported.get(shard, 0.0) for shard in known
        )
        if abs(total_change) < MIN_SUM_CHANGE * total:
            slight_change = MIN_TOTAL_CHANGE * total
        else:
            slight_change = 0.0
        for shard in known:
            amount = _rounded(amounts, shard)
            reported = self.reported.get(shard, 0.0)
            change = abs(amount - reported)
            if change > MIN_SHARD_CHANGE * max(amount, reported) and change > slight_change:
                yield shard

    def on_reported(self, shards: Collection[int], amounts: Mapping[int, float]) -> None:
        """Note that the amounts of these shards are stored."""
        for shard in shards:
            self.reported[shard] = _rounded(amounts, shard)


class Loads:
    """A bounded tally of jobs: periods are measured from decisions, durations from ended attempts.

    The sum of each shard is updated with each job, so reading it is cheap for any number of jobs.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._jobs: dict[int, _Job] = {}
        """The tally, by job id. The job that was decided longest ago is the first."""
        self._weight = _Resource()
        self._cpu = _Resource()
        self._memory = _Resource()
        self._resources = (self._weight, self._cpu, self._memory)
        self._jobs_per_shard = [0] * SHARDS
        self._unchecked_ids: list[int] = []
        """The jobs that the current search for inactive jobs hasn't reached yet."""

    def __len__(self) -> int:
        """Return how many jobs are in the tally."""
        return len(self._jobs)

    def decided(self, decisions: Iterable[Decision]) -> None:
        """Update the periods of jobs from their decided slots."""
        now_s = self._clock.monotonic()
        jobs = self._jobs
        for decision in decisions:
            job_id = decision.job_id
            period_s = 0.0
            if decision.next_slot_us is not None:
                period_s = (decision.next_slot_us - _last_slot(decision)) / US
            job = jobs.pop(job_id, None)
            if period_s <= 0:  # the job has no further slot
                if job is not None:
                    self._forget(job_id, job)
                continue
            if job is None:
                job = _Job(period_s)
                self._jobs_per_shard[shard_of(job_id)] += 1
            else:
                job.period_s += SMOOTHING * (period_s - job.period_s)
            job.decided_at_s = now_s
            jobs[job_id] = job  # at the end of the tally, because it was removed above
            self._weigh(job_id, job)
        while len(jobs) > JOBS_MAX:
            oldest_id = next(iter(jobs))
            self._forget(oldest_id, jobs.pop(oldest_id))

    def ended(self, finishes: Iterable[Finish]) -> None:
        """Update the durations of jobs from attempts that ended."""
        for finish in finishes:
            job_id = finish.run.key.job_id
            job = self._jobs.get(job_id)
            if job is None or finish.started_us is None:
                continue
            duration_s = max(finish.finished_us - finish.started_us, 0) / US
            job.mean_duration_s = _moving_average(job.mean_duration_s, duration_s)
            if finish.cpu_ms is not None:
                peak_mib = (finish.memory_bytes or 0) / 2**20
                job.mean_cpu_s = _moving_average(job.mean_cpu_s, finish.cpu_ms / 1000)
                job.mean_mib_s = _moving_average(job.mean_mib_s, peak_mib * duration_s)
            self._weigh(job_id, job)

    def more_frequent(self, than_job_id: int, limit: int) -> list[int]:
        """Return the jobs that are due over twice as often as a job, the most frequent first.

        During a burst of due jobs, these are decided first, because they would lose slots.
        """
        jobs = self._jobs
        longest_s = jobs[than_job_id].period_s / 2 if than_job_id in jobs else math.inf
        frequent = [job_id for job_id, job in jobs.items() if job.period_s < longest_s]
        return heapq.nsmallest(limit, frequent, key=lambda job_id: jobs[job_id].period_s)

    def own(
        self, taken: Collection[int], stored: Mapping[int, float], uses: Uses = NO_USES
    ) -> None:
        """Start with the ``stored`` weights, and the stored uses, of new shards of this node."""
        self._weight.inherit(taken, stored)
        self._cpu.inherit(taken, uses.cpu)
        self._memory.inherit(taken, uses.memory)

    def inherited_shards(self) -> set[int]:
        """Return the shards that still count with the estimate of their previous owner."""
        return {shard for resource in self._resources for shard in resource.inherited}

    def end_estimates(self, shards: Collection[int], planned: Iterable[DueJob]) -> None:
        """Drop the inherited estimates of shards, unless a planned job has yet to run here."""
        awaited = {shard_of(job.id) for job in planned if not self._has_run(job)}
        for resource in self._resources:
            for shard in set(shards) - awaited:
                resource.inherited.pop(shard, None)

    def _has_run(self, planned: DueJob) -> bool:
        job = self._jobs.get(planned.id)
        # If the job was decided here and has no active run, there is no duration to wait for.
        # Another node may have executed the run, and then this one never learns how long it took.
        return job is not None and (job.mean_duration_s is not None or not planned.active)

    def disown(self, lost: set[int]) -> None:
        """Forget shards that belong to other nodes now."""
        for resource in self._resources:
            for shard in lost:
                resource.inherited.pop(shard, None)
                resource.reported.pop(shard, None)
        for job_id in [job_id for job_id in self._jobs if shard_of(job_id) in lost]:
            self._forget(job_id, self._jobs.pop(job_id))

    def weights(self) -> dict[int, float]:
        """Return the weight of each known shard; forget inactive jobs."""
        self._forget_inactive(self._clock.monotonic())
        return self._weight.amounts()

    def uses(self) -> Uses:
        """Return the CPU and the memory of each shard for which they are known."""
        return Uses(cpu=self._cpu.amounts(), memory=self._memory.amounts())

    def changed(self, shards: Collection[int]) -> dict[int, float]:
        """Return the weights of those shards of which some resource needs a new report."""
        weights = self.weights()
        uses = self.uses()
        changed_shards = [
            *self._weight.changed(shards, weights),
            *self._cpu.changed(shards, uses.cpu),
            *self._memory.changed(shards, uses.memory),
        ]
        return {shard: _rounded(weights, shard) for shard in changed_shards}

    def on_reported(self, weights: Mapping[int, float], uses: Uses = NO_USES) -> None:
        """Note that these weights are stored, with the uses of their shards."""
        shards = weights.keys()
        self._weight.on_reported(shards, weights)
        self._cpu.on_reported(shards, uses.cpu)
        self._memory.on_reported(shards, uses.memory)

    def _weigh(self, job_id: int, job: _Job) -> None:
        """Compute a job's amounts again, and correct the sums of its shard by the difference."""
        shard = shard_of(job_id)
        new_weight = weight(job.period_s, job.mean_duration_s)
        self._weight.sums[shard] += new_weight - job.weight
        job.weight = new_weight
        if job.mean_cpu_s is None or job.mean_mib_s is None:
            return
        hourly_cpu_s = job.mean_cpu_s * 3600 / job.period_s
        self._cpu.sums[shard] += hourly_cpu_s - job.hourly_cpu_s
        job.hourly_cpu_s = hourly_cpu_s
        hourly_mib_s = job.mean_mib_s * 3600 / job.period_s
        self._memory.sums[shard] += hourly_mib_s - job.hourly_mib_s
        job.hourly_mib_s = hourly_mib_s

    def _forget(self, job_id: int, job: _Job) -> None:
        """Subtract a job that was removed from the tally from the sums of its shard."""
        shard = shard_of(job_id)
        self._jobs_per_shard[shard] -= 1
        if self._jobs_per_shard[shard]:
            self._weight.sums[shard] -= job.weight
            self._cpu.sums[shard] -= job.hourly_cpu_s
            self._memory.sums[shard] -= job.hourly_mib_s
        else:
            # Subtracting could leave a rounding error, which would count as a load.
            for resource in self._resources:
                resource.sums[shard] = 0.0

    def _forget_inactive(self, now_s: float) -> None:
        """Check some of the jobs; a few calls check all of them."""
        if not self._unchecked_ids:
            self._unchecked_ids = list(self._jobs)
        for job_id in self._unchecked_ids[-CHECKED_PER_CALL:]:
            job = self._jobs.get(job_id)
            if job is None:
                continue
            if now_s - job.decided_at_s > max(INACTIVE_S, INACTIVE_PERIODS * job.period_s):
                self._forget(job_id, self._jobs.pop(job_id))
        del self._unchecked_ids[-CHECKED_PER_CALL:]


def _moving_average(mean: float | None, newest: float) -> float:
    return newest if mean is None else mean + SMOOTHING * (newest - mean)


def _rounded(amounts: Mapping[int, float], shard: int) -> float:
    """Return the amount of a shard with the precision of a report."""
    return round(amounts.get(shard, 0.0), 3)


def _last_slot(decision: Decision) -> int:
    """Return the time (us) of the last slot that a decision covers."""
    last_us = decision.cursor_us
    for claim in decision.claims:
        last_us = max(last_us, claim.slot_us)
    for slot in decision.unclaimed_slots:
        last_us = max(last_us, slot.until_us or slot.slot_us)
    return last_us
