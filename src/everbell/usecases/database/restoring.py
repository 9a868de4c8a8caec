"""Keeps a job of a restored database from repeating or catching up its runs."""

from __future__ import annotations

from msgspec.structs import replace

from everbell.domain.job import Job, compile_schedule
from everbell.domain.ledger.decision import UndecidedSlots
from everbell.domain.ledger.planner import skip_marks
from everbell.domain.reasons import BY_HAND, Reason
from everbell.domain.run import ACTIVE
from everbell.ports.store import RunFilter, Store, Verdict

_REASON = Reason(BY_HAND, "the database was restored").stored
_BATCH = 10_000


async def skip_until(store: Store, job: Job, now_us: int) -> None:
    """Cancel a job's unfinished runs, and skip its slots up to now. Future runs stay.

    No node may be using the database. Raises StoreError.
    """
    unfinished = RunFilter(job_id=job.id, states=(*ACTIVE, "queued"), future=False, now_us=now_us)
    while runs := await store.list_runs(unfinished, _BATCH):
        # Only its node can end an active run, but a queued run ends at once.
        active = [run for run in runs if run.state in ACTIVE]
        await store.recover([Verdict(run, "queued", "node_stopped") for run in active], now_us)
        for run in runs:
            await store.request_cancel(run.key, now_us)
    if job.quarantined:
        return
    schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    while schedule and (cursor_us := job.next_slot_us) is not None and cursor_us <= now_us:
        slots, next_us = list[int](), job.next_slot_us
        while next_us is not None and next_us <= now_us and len(slots) < _BATCH:
            slots.append(next_us)
            next_us = schedule.next_us(next_us)
        # A range can't cover a slot that has a row, such as one that was skipped in advance.
        rows = await store.list_runs(
            RunFilter(job_id=job.id, from_us=cursor_us, to_us=slots[-1], future=None), 1
        )
        undecided = UndecidedSlots(cursor_us, tuple(skip_marks(slots, _REASON, ranges=not rows)))
        moved = replace(job, next_slot_us=next_us, updated_us=now_us)
        job = await store.change_job(moved, job.version, now_us, undecided)
