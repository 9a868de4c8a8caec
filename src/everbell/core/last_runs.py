"""Reads the last runs of jobs from the ledger, or else from the summaries of expired runs.

``core.results`` explains what such a run lacks. All functions raise StoreError.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from everbell.domain.job import Job
from everbell.domain.jobs.status import may_not_be_last, started_last
from everbell.domain.run import Run
from everbell.domain.runs.states import RESULTS
from everbell.domain.runs.summaries import Summary
from everbell.domain.times import DAY_US
from everbell.domain.work.slots import is_undone
from everbell.ports.store import RunFilter, Store

COMPARED = 5
"""Among how many of a job's newest runs we look for one that started after the newest slot's."""


class LastRuns(NamedTuple):
    """The last runs of a job; None = no such run is known."""

    begun: Run | None = None
    """The last run that is running or has ended."""
    skipped: Run | None = None


async def last_runs_of(store: Store, jobs: Sequence[Job], now_us: int) -> dict[int, LastRuns]:
    """Return the last runs of each job, by its id."""
    if not jobs:
        return {}
    last = await _of_newest_slots(store, [job.id for job in jobs], now_us)

    # The newest slot's run is nearly always the last one, so we only read more if in doubt.
    doubted = {}
    for job in jobs:
        newest = last[job.id].begun
        if newest is not None and may_not_be_last(job, newest):
            doubted[job.id] = newest
    if not doubted:
        return last
    where = RunFilter(states=("running", *RESULTS), future=False, now_us=now_us, to_us=now_us)
    latest = await store.runs_of_jobs(dict.fromkeys(doubted), where, COMPARED)
    for job_id, newest in doubted.items():
        last[job_id] = last[job_id]._replace(begun=started_last(newest, latest[job_id]))
    return last


async def _of_newest_slots(
    store: Store, job_ids: Sequence[int], now_us: int
) -> dict[int, LastRuns]:
    """Return the runs with the newest slots. Summaries fill in for those that have expired."""
    stored = await store.last_runs(job_ids, now_us)
    last = {job_id: LastRuns(*stored.get(job_id, ())) for job_id in job_ids}
    unknown_ids = [job_id for job_id, runs in last.items() if _may_have_expired(runs.begun, now_us)]
    summaries = await store.read_summaries(unknown_ids) if unknown_ids else {}
    for job_id, of_job in summaries.items():
        candidates = (last[job_id].begun, _newest(of_job, (*RESULTS, "cancelled")))
        begun = max(filter(None, candidates), key=lambda run: run.key, default=None)
        skipped = last[job_id].skipped or _newest(of_job, ("skipped",))
        last[job_id] = LastRuns(begun, skipped)
    return last


def _may_have_expired(newest: Run | None, now_us: int) -> bool:
    """Return whether a job's last run may be gone. An undone slot can outlast the later ones."""
    return newest is None or (is_undone(newest) and newest.key.slot_us < now_us - DAY_US)


def _newest(summaries: Iterable[Summary], states: Collection[str]) -> Run | None:
    return next((run for run, _ in summaries if run.state in states), None)
