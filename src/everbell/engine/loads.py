"""Estimates the load of each shard from what this node decides and executes.

A *shard* is a fixed group of jobs that is assigned to a node as a whole. The *weight* of a job is
the seconds of work that it needs in an hour. A shard's *uses* are its CPU and memory. The *tally*
is this node's table of recently decided jobs. A node that gets a shard *inherits* the stored
estimates of the previous owner, and uses them until it has measured the shard itself.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Collection, Iterable, Iterator, Mapping

from everbell.domain.cluster.placement import SHARDS, shard_of, weight
from everbell.domain.cluster.resources import NO_USES, Uses
from everbell.domain.job import US
from everbell.domain.ledger.decision import Decision, DueJob
from everbell.ports.clock import Clock
from everbell.ports.store import Finish

JOBS_MAX = 50_000
"""Maximum jobs in the tally; those decided longest ago are dropped first: they weigh least."""
SMOOTHING = 0.3
"""Weight of the newest value in an average."""
INACTIVE_PERIODS = 3.0
INACTIVE_S = 600.0
"""A job without decisions for this long, and for three of its periods, weighs nothing."""
CHECKED_PER_CALL = 5000
"""How many jobs one call checks for inactivity."""
MIN_SHARD_CHANGE = 0.25
"""A shard's weight is reported when it changes by this fraction, unless the change is slight."""
MIN_TOTAL_CHANGE = 0.005
"""A change is slight if it is less than this fraction of the total weight."""
MIN_SUM_CHANGE = 0.05
"""No change counts as slight once all changes add up to this fraction of the total weight."""


class _Job:
    """A job in the tally: times in seconds, and its weight in the sum of its shard.

    ``used``: the CPU seconds and the MiB times seconds of a mean run. ``hourly``: those of an hour.
    """

    __slots__ = ("hourly", "mean", "period", "seen", "used", "weight")

    def __init__(self, period: float) -> None:
        self.period = period
        self.mean: float | None = None
        self.used: tuple[float, ...] = ()
        self.hourly: tuple[float, ...] = (0.0, 0.0)
        self.seen = 0.0
        self.weight = 0.0


class _Resource:
    """The amount of one resource by shard: as measured here, as inherited, and as stored."""

    def __init__(self) -> None:
        self.sums = [0.0] * SHARDS
        self.inherited: dict[int, float] = {}
        self.reported: dict[int, float] = {}

    def amounts(self) -> dict[int, float]:
        amounts = {shard: load for shard, load in enumerate(self.sums) if load > 0}
        for shard, load in list(self.inherited.items()):
            if amounts.get(shard, 0.0) >= load:
                del self.inherited[shard]
            else:
                amounts[shard] = load
        return amounts

    def changed(self, shards: Collection[int], amounts: Mapping[int, float]) -> Iterator[int]:
        total = sum(amounts.values())
        shards = [shard for shard in shards if shard in amounts or shard in self.reported]
        drift = sum(amounts.get(shard, 0.0) - self.reported.get(shard, 0.0) for shard in shards)
        slight = MIN_TOTAL_CHANGE * total if abs(drift) < MIN_SUM_CHANGE * total else 0.0
        for shard in shards:
            amount = round(amounts.get(shard, 0.0), 3)
            reported = self.reported.get(shard, 0.0)
            if abs(amount - reported) > max(MIN_SHARD_CHANGE * max(amount, reported), slight):
                yield shard


class Loads:
    """A bounded tally of jobs: periods are measured from decisions, durations from ended attempts.

    The sum of each shard is updated with each job, so reading it is cheap for any number of jobs.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._jobs: dict[int, _Job] = {}
        self._resources = _Resource(), _Resource(), _Resource()  # weight, CPU and memory
        self._counts = [0] * SHARDS
        self._sweep: list[int] = []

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
            if period_s <= 0:
                if job is not None:
                    self._forget(job_id, job)
                continue
            if job is None:
                job = _Job(period_s)
                self._counts[shard_of(job_id)] += 1
            else:
                job.period += SMOOTHING * (period_s - job.period)
            job.seen = now_s
            # Moved to the end: the jobs at the beginning were decided longest ago.
            jobs[job_id] = job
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
            seconds = max(finish.finished_us - finish.started_us, 0) / US
            job.mean = seconds if job.mean is None else job.mean + SMOOTHING * (seconds - job.mean)
            if finish.cpu_ms is not None:
                used = finish.cpu_ms / 1000, (finish.memory_bytes or 0) / 2**20 * seconds
                pairs = zip(job.used or used, used, strict=True)
                job.used = tuple(mean + SMOOTHING * (new - mean) for mean, new in pairs)
            self._weigh(job_id, job)

    def more_frequent(self, than_job_id: int, limit: int) -> list[int]:
        """Return the jobs that are due over twice as often as a job, the most frequent first."""
        jobs = self._jobs
        longest_s = jobs[than_job_id].period / 2 if than_job_id in jobs else math.inf
        frequent = [job_id for job_id, job in jobs.items() if job.period < longest_s]
        return heapq.nsmallest(limit, frequent, key=lambda job_id: jobs[job_id].period)

    def own(
        self, taken: Collection[int], stored: Mapping[int, float], uses: Uses = NO_USES
    ) -> None:
        """Start with the ``stored`` weights, and the stored uses, of new shards of this node."""
        for resource, amounts in zip(self._resources, (stored, *uses), strict=True):
            for shard in taken:
                if amounts.get(shard, 0.0) > 0:
                    resource.inherited[shard] = amounts[shard]
                    resource.reported[shard] = amounts[shard]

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
        # A node never learns the duration of a run that another node executes.
        return job is not None and (job.mean is not None or not planned.active)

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
        return self._resources[0].amounts()

    def uses(self) -> Uses:
        """Return the CPU and the memory of each shard for which they are known."""
        return Uses(*(resource.amounts() for resource in self._resources[1:]))

    def changed(self, shards: Collection[int]) -> dict[int, float]:
        """Return the weights of those shards of which some resource needs a new report."""
        weights = self.weights()
        return {
            shard: round(weights.get(shard, 0.0), 3)
            for resource, amounts in zip(self._resources, (weights, *self.uses()), strict=True)
            for shard in resource.changed(shards, amounts)
        }

    def on_reported(self, weights: Mapping[int, float], uses: Uses = NO_USES) -> None:
        """Note that these weights are stored, with the uses of their shards."""
        for resource, amounts in zip(self._resources, (weights, *uses), strict=True):
            resource.reported |= {shard: round(amounts.get(shard, 0.0), 3) for shard in weights}

    def _weigh(self, job_id: int, job: _Job) -> None:
        new_weight = weight(job.period, job.mean)
        shard = shard_of(job_id)
        self._resources[0].sums[shard] += new_weight - job.weight
        job.weight = new_weight
        if job.used:
            hourly = tuple(used * 3600 / job.period for used in job.used)
            for resource, amount, previous in zip(
                self._resources[1:], hourly, job.hourly, strict=True
            ):
                resource.sums[shard] += amount - previous
            job.hourly = hourly

    def _forget(self, job_id: int, job: _Job) -> None:
        shard = shard_of(job_id)
        self._counts[shard] -= 1
        for resource, amount in zip(self._resources, (job.weight, *job.hourly), strict=True):
            # Exactly zero when no job is left, without rounding errors.
            resource.sums[shard] = resource.sums[shard] - amount if self._counts[shard] else 0.0

    def _forget_inactive(self, now: float) -> None:
        """Check some of the jobs; a few calls check all of them."""
        if not self._sweep:
            self._sweep = list(self._jobs)
        for job_id in self._sweep[-CHECKED_PER_CALL:]:
            job = self._jobs.get(job_id)
            if job is not None and now - job.seen > max(INACTIVE_S, INACTIVE_PERIODS * job.period):
                self._forget(job_id, self._jobs.pop(job_id))
        del self._sweep[-CHECKED_PER_CALL:]


def _last_slot(decision: Decision) -> int:
    slots = [claim.slot_us for claim in decision.claims]
    slots += [mark.slot_us if mark.until_us is None else mark.until_us for mark in decision.marks]
    return max(slots, default=decision.cursor_us)
