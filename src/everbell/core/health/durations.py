"""Reads how long the runs of a job usually take, and finds those that end much sooner.

A success that is far shorter than usual may have skipped its work, so an alert can report it as
``short``. The engine asks ``ShortRuns`` at the end of a run, and ``domain.health.long_run`` has the
rule.
"""

from __future__ import annotations

from everbell.domain.health.long_run import HISTORY, SHORTEST_S, is_short
from everbell.domain.job import US, Job
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.run import PLANNED, Run
from everbell.ports.store import RunFilter, Store

QUICK_US = 300 * US
"""How long ``ShortRuns`` remembers that a job has a quick run among its last ten.

A quick run took less than ``SHORTEST_S``. While a job has one, none of its runs counts as short.
"""
QUICK_MAX = 10_000
"""``ShortRuns`` forgets all quick jobs once it knows this many, which limits its memory."""


async def of_successes(store: Store, run: Run) -> list[float]:
    """Return the seconds that the last successful runs of a run's job took. Raises StoreError."""
    where = RunFilter(
        project_ids=(run.project_id,),
        job_id=run.key.job_id,
        states=("succeeded",),
        future=False,
        now_us=run.started_us or run.key.slot_us,
    )
    return [
        (success.finished_us - success.started_us) / US
        for success in await store.list_runs(where, HISTORY)
        if success.started_us is not None and success.finished_us is not None
    ]


class ShortRuns:
    """Finds short runs. It remembers which jobs are quick anyway, so those cost few queries."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._quick_job_ids: set[int] = set()
        self._forget_us = 0

    async def is_short(self, run: Run, job: Job, now_us: int) -> bool:
        """Return whether a success that isn't stored yet is short. Raises StoreError."""
        if now_us >= self._forget_us or len(self._quick_job_ids) >= QUICK_MAX:
            self._quick_job_ids = set()
            self._forget_us = now_us + QUICK_US
        if job.id in self._quick_job_ids or run.started_us is None:
            return False
        if kind_of(job.definition.action).runs_elsewhere and run.trigger not in PLANNED:
            return False  # an unexpected ping is a run that ends as soon as it begins
        durations_s = await of_successes(self._store, run)
        if durations_s and durations_s[0] < SHORTEST_S:
            self._quick_job_ids.add(job.id)
        took_us = (run.finished_us or now_us) - run.started_us
        return is_short(took_us / US, durations_s)
