"""Reads how long the runs of a job usually take, and finds those that end much sooner.

A success that is far shorter than usual may have skipped its work, so an alert can report it as
``short``. The engine asks ``ShortRuns`` at the end of a run, and ``domain.health.long_run`` has the
rule.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from everbell.core.results import recent_results, recent_results_of_jobs
from everbell.domain.health.long_run import HISTORY, SHORTEST_S, is_short
from everbell.domain.job import Job
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.run import PLANNED, Run, RunKey
from everbell.domain.times import US
from everbell.ports.store import RunFilter, Store

QUICK_US = 300 * US
"""How long ``ShortRuns`` remembers that a job has a quick run among its last ten.

A quick run took less than ``SHORTEST_S``. While a job has one, none of its runs counts as short.
We only look at the latest success to find one, and later runs push it out of the last ten.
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
    return _durations_s(await recent_results(store, where, HISTORY))


async def durations_of_jobs(
    store: Store, job_ids: Collection[int], now_us: int, *, count: int = HISTORY
) -> dict[int, list[float]]:
    """Return the seconds that each job's last successes took, with the queries of one job."""
    if not job_ids:
        return {}
    # With ``to_us``, the search needn't pass over a job's future runs.
    where = RunFilter(states=("succeeded",), future=False, now_us=now_us, to_us=now_us)
    runs_by_job = await recent_results_of_jobs(store, job_ids, where, count)
    return {job_id: _durations_s(runs) for job_id, runs in runs_by_job.items()}


def _durations_s(successes: Sequence[Run]) -> list[float]:
    return [
        (success.finished_us - success.started_us) / US
        for success in successes
        if success.started_us is not None and success.finished_us is not None
    ]


class Success(NamedTuple):
    """A run that has succeeded at ``at_us``, which isn't stored yet."""

    run: Run
    job: Job
    at_us: int


class ShortRuns:
    """Finds short runs. It remembers which jobs are quick anyway, so those cost few queries."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._quick_job_ids: set[int] = set()
        self._forget_us = 0

    async def find(self, successes: Sequence[Success], now_us: int) -> set[RunKey]:
        """Return the keys of the short runs among these. Raises StoreError."""
        if now_us >= self._forget_us or len(self._quick_job_ids) >= QUICK_MAX:
            self._quick_job_ids = set()
            self._forget_us = now_us + QUICK_US
        candidates = [success for success in successes if self._may_be_short(success)]

        # Most jobs are quick, and their latest success is enough to show that.
        slow_job_ids = []
        job_ids = [success.job.id for success in candidates]
        latest_s = await durations_of_jobs(self._store, job_ids, now_us, count=1)
        for job_id, durations_s in latest_s.items():
            if durations_s and durations_s[0] < SHORTEST_S:
                self._quick_job_ids.add(job_id)
            elif durations_s:
                slow_job_ids.append(job_id)

        history_s = await durations_of_jobs(self._store, slow_job_ids, now_us)
        short_keys = set()
        for run, job, at_us in candidates:
            took_us = (run.finished_us or at_us) - (run.started_us or 0)
            if is_short(took_us / US, history_s.get(job.id, ())):
                short_keys.add(run.key)
        return short_keys

    def _may_be_short(self, success: Success) -> bool:
        run, job, _ = success
        if job.id in self._quick_job_ids or run.started_us is None:
            return False
        # A job that runs elsewhere only reports to us, with a ping. An unexpected ping makes an
        # unplanned run that ends as soon as it begins, which would always look short.
        return run.trigger in PLANNED or not kind_of(job.definition.action).runs_elsewhere
