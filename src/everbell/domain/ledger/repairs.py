"""Whether a new slot waits for the repair of earlier ones, despite ``overlap skip``. Pure.

In a job that owes each slot, skipping would make the repair of one period cost another.
"""

from __future__ import annotations

from collections.abc import Sequence

from everbell.domain.job import US, Definition, Retry
from everbell.domain.run import Run
from everbell.domain.runs.keys import repeats_slot
from everbell.domain.runs.owed import owes_each_slot
from everbell.domain.runs.waiting import Wait


def may_lose_slots(job: Definition) -> bool:
    """Return whether a job owes each slot, but skips those that meet another run."""
    return job.overlap == "skip" and owes_each_slot(job)


def is_part_of_repair(run: Run) -> bool:
    """Return whether a run repeats a slot, or is late because it has waited for such a run."""
    return repeats_slot(run.key) or run.waited_for == Wait.REPAIR.code


def keeps_pace(job: Definition, runs: Sequence[Run], gap_us: int, now_us: int) -> bool:
    """Return whether no run has outlasted the gap between slots, so waiting ones can't pile up."""
    return all(_duration_us(job, run, now_us) <= gap_us for run in runs)


def _duration_us(job: Definition, run: Run, now_us: int) -> float:
    """Return how long a run has kept its job busy, at least."""
    # A row has only the times of its latest attempt.
    retry = job.retry or Retry()
    delays_us = run.used_retries * retry.delay_s * US
    if run.started_us is None:
        return delays_us
    return delays_us + (run.finished_us or now_us) - run.started_us
