"""Finds the work of one slot, and builds the run that follows its last one.

Consecutive missed or skipped slots can share one row of the history, a *range*. A slot inside it
has no run of its own, until a backfill gives it one.
"""

from msgspec.structs import replace

from everbell.core.work.runs import Work, read_work
from everbell.domain.job import Job
from everbell.domain.run import NewRun, RunKey
from everbell.domain.runs.keys import backfill_id, is_of_slot, next_retry_key
from everbell.domain.work.retries import due_retry
from everbell.usecases.context import Services
from everbell.usecases.work.search.candidates import read_candidates


async def read_slot_work(services: Services, job: Job, slot_us: int) -> Work | None:
    """Return the work of a slot, whose only run may be a range; None = it has no row."""
    store = services.store
    key = RunKey(slot_us, job.id)
    at_slot = await store.runs_at_slots([key])
    own_runs = [run for run in at_slot if is_of_slot(run.key) and run.until_us is None]
    if own_runs:
        return await read_work(store, own_runs[0])
    candidates = await read_candidates(services, [job], slot_us, slot_us, 1)
    ranges = [candidate.row for candidate in candidates.slots if candidate.row.until_us]
    return Work(key, ranges) if ranges else None


def next_run(job: Job, work: Work, now_us: int) -> NewRun:
    """Return the run that attempts ended work again. Simultaneous callers get the same key."""
    last = work.last_ended
    retry = due_retry(job, last, next_retry_key(last), work.key, now_us)
    if last.until_us is None:
        return retry
    # `needs` finds a slot only by its scheduled run or a backfill, and would overlook a retry.
    backfill = replace(retry, key=replace(work.key, trigger_id=backfill_id(1)))
    return backfill if retry.trigger == "manual" else replace(backfill, trigger="backfill")
