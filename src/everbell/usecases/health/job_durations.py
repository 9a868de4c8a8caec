"""Reads how long the last successful runs of many jobs took."""

from __future__ import annotations

from collections.abc import Collection

from everbell.core.results import recent_results_of_jobs
from everbell.domain.health.long_run import HISTORY
from everbell.domain.job import US
from everbell.ports.store import RunFilter, Store


async def durations_of_jobs(
    store: Store, job_ids: Collection[int], now_us: int
) -> dict[int, list[float]]:
    """Return the durations of each job in seconds, by its id, with the queries of one job."""
    if not job_ids:
        return {}
    where = RunFilter(states=("succeeded",), future=False, now_us=now_us)
    successes = await recent_results_of_jobs(store, job_ids, where, HISTORY)
    return {
        job_id: [
            (run.finished_us - run.started_us) / US
            for run in runs
            if run.started_us is not None and run.finished_us is not None
        ]
        for job_id, runs in successes.items()
    }
