"""Sends a claimed run back to the queue if another run has to come first, on nodes and agents.

- A step whose need isn't met waits on, unless its time is really over.
- A backfill lets its job's scheduled run go first, because today's work is the more urgent.
"""

from msgspec.structs import replace

from everbell.core.pipelines.deadlines import waits_until_us
from everbell.domain.job import Job
from everbell.domain.pipelines.needs import Need, has_waited
from everbell.domain.reasons import Reason, ReasonCode
from everbell.domain.run import Run
from everbell.domain.runs.keys import is_backfill
from everbell.domain.work.each_slot import needs_order
from everbell.ports.store import RunFilter, Store

SCHEDULED_RUNS_READ = 10


def may_be_deferred(run: Run, unmet_need: Need | None) -> bool:
    """Return whether ``defer`` has anything to check."""
    return unmet_need is not None or (is_backfill(run.key) and run.attempt == 1)


async def defer(
    store: Store, job: Job, run: Run, unmet_need: Need | None, now_us: int
) -> Run | None:
    """Store a later due time for a claim that has to wait, and return the claim to hand back.

    None = the run starts, or gives up on its ``unmet_need``. Raises StoreError.
    """
    if unmet_need is not None:
        until_us = await waits_until_us(store, job, run, unmet_need, now_us)
        if until_us is None:
            return None
        waiting = _as_waiting(run)
        await store.postpone(waiting, until_us)
        return waiting

    scheduled = await _overtaken_run(store, job, run, now_us)
    if scheduled is None:
        return None
    # The queue goes by due time, and then by slot.
    due_us = scheduled.due_us + 1
    await store.requeue_backfills(job.id, due_us)
    await store.postpone(run, due_us)
    return run


def _as_waiting(run: Run) -> Run:
    """Return a claim with the reason by which nodes find the runs that wait for other jobs."""
    if has_waited(run) or run.attempt > 1:
        return run
    return replace(run, reason=Reason(ReasonCode.NEEDS, run.note).stored)


async def _overtaken_run(store: Store, job: Job, backfill: Run, now_us: int) -> Run | None:
    """Return a scheduled run that could start, but is behind this backfill in the queue."""
    if needs_order(job.definition) or backfill.state != "claimed":
        return None
    where = RunFilter(job_id=job.id, states=("queued",), triggers=("schedule",), future=None)
    queued = await store.list_runs(where, SCHEDULED_RUNS_READ)
    return next((run for run in queued if backfill.due_us <= run.due_us <= now_us), None)
