"""Reads a few facts about many jobs whose only reported problem is that they missed slots.

On an overloaded node, thousands of jobs miss a slot and recover each second. Reading all their
``Facts`` would cost more than running them, so the node would miss even more. But to decide whether
an alert has news, ``AlertStates`` has only three questions about such a job:

- When did it last succeed, and when did a person last act on it?
- How many runs have failed in a row?
- Is any work still overdue after a success?

*Brief* facts give the same answers if the job's latest result is a planned run that succeeded, and
none of its work is old enough to be overdue. They leave out the rows of the missed slots and the
unfinished runs, which don't change those answers. For other jobs, callers read the full facts.
"""

from collections.abc import Sequence

from everbell.core.health.health import RESULTS, ROWS
from everbell.core.health.records import read_records
from everbell.core.results import recent_results_of_jobs
from everbell.domain.alerts.alerts import is_crowded_out
from everbell.domain.health.facts import Facts
from everbell.domain.health.stalls import OVERDUE_US
from everbell.domain.job import Job
from everbell.domain.run import PLANNED, Run
from everbell.domain.runs import states
from everbell.domain.runs.states import CALLED_OFF, UNFINISHED
from everbell.ports.bulk import BulkStore
from everbell.ports.store import RunFilter, Store

PASSED_MAX = 50
"""A job with so many skipped slots since its last result gets no brief facts."""


async def brief_facts(
    store: Store, jobs: Sequence[Job], now_us: int, *, with_passed: bool
) -> dict[int, Facts]:
    """Return the brief facts of those jobs for which they are enough, by id. Raises StoreError.

    To judge the success of a planned run, the latest results are enough. To judge newly missed
    slots, set ``with_passed``. It also reads the runs that were skipped or cancelled since the
    last result, because a person who did that has ended the earlier problem.
    """
    jobs = await _without_overdue_work(store, jobs, now_us - OVERDUE_US)
    if not jobs:
        return {}
    records = await read_records(store, [job.id for job in jobs])
    results = await _latest_results(store, jobs, now_us)
    passed = await _passed_since(store, results, now_us) if with_passed else {}
    all_facts = (
        Facts(
            job=job,
            record=records[job.id],
            results=results[job.id],
            passed=passed.get(job.id, ()),
            is_brief=True,
        )
        for job in jobs
    )
    return {facts.job.id: facts for facts in all_facts if _are_enough(facts)}


async def _without_overdue_work(store: Store, jobs: Sequence[Job], overdue_us: int) -> list[Job]:
    """Return the enabled jobs that have no failures, and nothing that could count as overdue.

    That is an old unplanned slot, an old unfinished run, or a thread that outlives its timeout.
    """
    working = [
        job
        for job in jobs
        if job.enabled and not (job.failures or job.parked or job.definition.on_each)
        if job.next_slot_us is None or job.next_slot_us > overdue_us
    ]
    if not working:
        return []
    # Few runs are that old, so one list is cheaper than a search for each job.
    where = RunFilter(states=UNFINISHED, to_us=overdue_us, future=None)
    old_runs = await store.list_runs(where, ROWS)
    if len(old_runs) == ROWS:
        return []
    busy_ids = {run.key.job_id for run in old_runs}
    busy_ids.update(work.key.job_id for work in await store.list_lingering())
    return [job for job in working if job.id not in busy_ids]


async def _latest_results(store: Store, jobs: Sequence[Job], now_us: int) -> dict[int, list[Run]]:
    """Return enough results of each job to include the one that ended last."""
    ids_by_count: dict[int, list[int]] = {}
    for job in jobs:
        # Runs that can't overlap end in the order of their slots.
        count = 1 if job.definition.active_limit == 1 else RESULTS
        ids_by_count.setdefault(count, []).append(job.id)
    where = RunFilter(states=states.RESULTS, future=False, now_us=now_us)
    results: dict[int, list[Run]] = {}
    for count, job_ids in ids_by_count.items():
        results |= await recent_results_of_jobs(store, job_ids, where, count)
    return results


async def _passed_since(
    store: BulkStore, results: dict[int, list[Run]], now_us: int
) -> dict[int, list[Run]]:
    since_us = {job_id: runs[0].key.slot_us if runs else None for job_id, runs in results.items()}
    where = RunFilter(states=CALLED_OFF, to_us=now_us)
    return await store.runs_of_jobs(since_us, where, PASSED_MAX)


def _are_enough(facts: Facts) -> bool:
    """Return whether brief facts give the same answers as the full ones would."""
    if not all(run.state == "succeeded" and run.trigger in PLANNED for run in facts.results):
        return False
    # A run can be cancelled by a person or by a newer slot. Telling which takes the full facts.
    if len(facts.passed) == PASSED_MAX or any(run.state == "cancelled" for run in facts.passed):
        return False

    # We read only the runs with the latest slots, but an older slot may have ended after them. The
    # job's health record would know, so it must have nothing to add: no run that was about to end
    # (`noted`). Each run that it keeps must be harmless: missed, ended by the last success, or
    # skipped for other active runs.
    record = facts.record
    success_us = max((run.finished_us or 0 for run in facts.results), default=0)
    return not record.noted and all(
        run.state == "missed" or (run.finished_us or 0) <= success_us or is_crowded_out(run)
        for run in record.runs
    )
