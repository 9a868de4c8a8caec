"""Keeps a restore from repeating the work that the replaced database knows as started.

``domain.database.done_work`` has the rules. Both databases are read in pages, and may be of
different kinds. ``carry_over`` can be repeated after a failure.

A job that was deleted since the backup has lost its history. Its work that was due before the
deletion has probably run, so that is skipped.
"""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from typing import NamedTuple

from everbell.core.ledger import deleted_until_us
from everbell.core.lookup import job_pages
from everbell.domain.audit import AuditFilter
from everbell.domain.database.done_work import Continuation, continuation, has_started, is_kept
from everbell.domain.job import Job
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.run import PLANNED, Run, RunKey
from everbell.domain.runs.keys import is_replacement, work_in_key
from everbell.domain.runs.states import FINAL
from everbell.ports.store import JobFilter, RunFilter, Store
from everbell.usecases.database.restoring import skip_slots, skip_until

_PAGE = 1000
_OUTPUT_BYTES = 16 * 1024 * 1024
"""About how much output is in memory at once."""


class Outlook(NamedTuple):
    """What nodes will start after ``carry_over``."""

    active: list[Job]
    """The job of each run that has started, but not ended."""
    late: list[Job]
    """The jobs with undecided slots in the past."""
    deleted: list[Job]
    """The jobs that were deleted since the backup."""


class _Comparison(NamedTuple):
    """The jobs of a backup, by id."""

    continued: dict[int, Continuation]
    deleted_us: dict[int, int]


async def foresee(backup: Store, replaced: Store, now_us: int) -> Outlook:
    """Return what a restore will leave to do. Changes nothing. Raises StoreError."""
    continued, deleted_us = await _compare(backup, replaced, now_us)
    active_keys: set[RunKey] = set()
    for store, other in ((backup, replaced), (replaced, backup)):
        async for page in _run_pages(store, only_unfinished=True):
            started = [run.key for run in page if has_started(run)]
            others = await other.get_runs(started)
            ended = {key for key, run in others.items() if run.state in FINAL and has_started(run)}
            active_keys |= set(started) - ended

    outlook = Outlook([], [], [])
    active_jobs: dict[int, Job] = {}
    active_ids = {key.job_id for key in active_keys} - deleted_us.keys()
    async for jobs in job_pages(backup, JobFilter(), _PAGE):
        for job in jobs:
            if job.id in active_ids:
                active_jobs[job.id] = job
            if job.id in deleted_us:
                outlook.deleted.append(job)
            cursor_us = _cursor_us(job, continued.get(job.id), deleted_us.get(job.id))
            is_planned = job.enabled and not job.parked and not job.quarantined
            if is_planned and cursor_us is not None and cursor_us < now_us:
                outlook.late.append(job)
    job_ids = sorted(key.job_id for key in active_keys)
    outlook.active.extend(active_jobs[job_id] for job_id in job_ids if job_id in active_jobs)
    return outlook


def _cursor_us(job: Job, continued: Continuation | None, deleted_us: int | None) -> int | None:
    """Return the cursor that a job of the backup will have after ``carry_over``."""
    cursor_us = job.next_slot_us if continued is None else continued.cursor_us
    skipped_until_us = deleted_us if continued is None else continued.repeats_until_us
    if cursor_us is None or skipped_until_us is None or cursor_us > skipped_until_us:
        return cursor_us
    schedule = readable_schedule(job)
    return None if schedule is None else schedule.next_us(skipped_until_us)


async def carry_over(restored: Store, replaced: Store, now_us: int) -> None:
    """Give a restored database, which no node uses, the runs since its backup.

    Raises StoreError.
    """
    continued, deleted_us = await _compare(restored, replaced, now_us)
    moved_runs = await _carry_moved_keys(restored, replaced, continued)
    async for page in _run_pages(replaced):
        await _carry_runs(restored, replaced, page, continued, moved_runs)

    # The cursors come last, so that another try finds the same slots to copy.
    continuations = list(continued.values())
    for start in range(0, len(continuations), _PAGE):
        batch = continuations[start : start + _PAGE]
        await restored.import_rows(await replaced.export_dismissals([job.job_id for job in batch]))
        await restored.continue_jobs(batch)
    for job in continuations:
        if job.repeats_until_us is not None:
            await skip_slots(
                restored, await restored.get_job(job.job_id), job.repeats_until_us, now_us
            )
    for job_id, until_us in deleted_us.items():
        await skip_until(restored, await restored.get_job(job_id), until_us, now_us)


async def _compare(backup: Store, replaced: Store, now_us: int) -> _Comparison:
    continued: dict[int, Continuation] = {}
    missing_ids: set[int] = set()
    async for jobs in job_pages(backup, JobFilter(), _PAGE):
        latest = {job.uuid: job for job in await replaced.get_jobs([job.id for job in jobs])}
        shared = [job for job in jobs if job.uuid in latest]
        missing_ids.update(job.id for job in jobs if job.uuid not in latest)
        edited_ids = [job.id for job in shared if latest[job.uuid].version > job.version]
        versions = await replaced.versions_of_jobs(edited_ids)
        for job in shared:
            last_slot_us = await _last_slot_us(replaced, job) if job.id in versions else 0
            continued[job.id] = continuation(
                job, latest[job.uuid], versions.get(job.id, ()), last_slot_us, now_us
            )
    return _Comparison(continued, await _deletion_times(replaced, missing_ids))


async def _last_slot_us(store: Store, job: Job) -> int:
    """Return the latest slot that was decided or backfilled, or whose row may have expired."""
    where = RunFilter(job_id=job.id, triggers=(*PLANNED, "backfill"), future=None)
    runs = await store.list_runs(where, 1)
    if not runs:
        return await deleted_until_us(store)
    return runs[0].until_us or runs[0].key.slot_us


async def _deletion_times(replaced: Store, job_ids: Collection[int]) -> dict[int, int]:
    """Return when jobs were deleted. A backup that is the newer database also has other jobs."""
    deleted_us: dict[int, int] = {}
    where = AuditFilter(kind="job", needs_reasons=False)
    before_id = None
    while len(deleted_us) < len(job_ids):
        entries = await replaced.list_audit(None, _PAGE, before_id, where)
        if not entries:
            break
        for entry in entries:
            if entry.what == "job.delete" and int(entry.target) in job_ids:
                deleted_us.setdefault(int(entry.target), entry.at_us)
        before_id = entries[-1].id
    return deleted_us


async def _carry_moved_keys(
    restored: Store, replaced: Store, continued: Mapping[int, Continuation]
) -> dict[RunKey, RunKey]:
    """Copy the runs of keys that were requested again, so that no key has two runs to start.

    Also return the backup's waiting runs of ``run-instead``, by the key of their slot.
    """
    moved_runs: dict[RunKey, RunKey] = {}
    async for page in _run_pages(restored, only_unfinished=True):
        waiting = [run.key for run in page if run.key.job_id in continued and not has_started(run)]
        moved_runs |= {work_in_key(key) or key: key for key in waiting if is_replacement(key)}
        latest = await replaced.get_runs(waiting)
        cancelled = [key for key, run in latest.items() if run.state == "cancelled"]
        for run_key, own_key in (await restored.own_keys(cancelled)).items():
            keyed = await replaced.find_keyed(run_key.job_id, own_key)
            if keyed is not None and keyed.run.key != run_key:
                await _copy(restored, replaced, [run_key, keyed.run.key], [run_key], continued)
    return moved_runs


async def _carry_runs(
    restored: Store,
    replaced: Store,
    page: Sequence[Run],
    continued: Mapping[int, Continuation],
    moved_runs: dict[RunKey, RunKey],
) -> None:
    """Copy those runs of a page that a restore keeps, and remove what they make obsolete."""
    shared = [run for run in page if run.key.job_id in continued]
    own = await restored.get_runs([run.key for run in shared])
    keys: list[RunKey] = []
    outdated: list[RunKey] = []
    output_bytes = 0
    for run in shared:
        if not is_kept(run, own.get(run.key), continued[run.key.job_id]):
            continue
        keys.append(run.key)
        if run.key in own:
            outdated.append(run.key)
        slot = (work_in_key(run.key) or run.key) if is_replacement(run.key) else run.key
        if slot != run.key:
            keys.append(slot)  # its skipped row may be in the future
        if slot in moved_runs:  # it was moved again, or back
            outdated.append(moved_runs.pop(slot))

        output_bytes += run.output_bytes * run.attempt
        if output_bytes > _OUTPUT_BYTES:
            await _copy(restored, replaced, keys, outdated, continued)
            keys, outdated, output_bytes = [], [], 0
    if keys:
        await _copy(restored, replaced, keys, outdated, continued)


async def _copy(
    restored: Store,
    replaced: Store,
    keys: Collection[RunKey],
    outdated: Collection[RunKey],
    continued: Mapping[int, Continuation],
) -> None:
    versions = {key.job_id: continued[key.job_id].version for key in keys}
    await restored.import_rows(await replaced.export_runs(keys, versions), outdated)


async def _run_pages(store: Store, *, only_unfinished: bool = False) -> AsyncIterator[list[Run]]:
    after = None
    while page := await store.runs_after(after, _PAGE, only_unfinished=only_unfinished):
        yield page
        after = page[-1].key
