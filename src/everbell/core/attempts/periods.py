"""Fills in a callback's template, so that every run of the same work names the same period."""

from __future__ import annotations

from everbell.domain.errors import RefusedError
from everbell.domain.job import Definition, Job, JobVersion
from everbell.domain.jobs.run_values import depends_on_schedule, has_periods, with_run_values
from everbell.domain.jobs.slot_versions import nearest_with_slot, numbered, version_of_planned
from everbell.domain.run import Run, RunKey
from everbell.ports.store import Store


def may_predate_schedule(job: Job, run: Run, slot_us: int) -> bool:
    """Return whether a run's values may come from an earlier version than the job's own."""
    # A moved run can start before its slot.
    was_edited = job.version > 1 and job.updated_us > min(slot_us, run.key.slot_us)
    return was_edited and depends_on_schedule(job.definition)


async def fill_run_values(
    store: Store, job: Job, run: Run, work: RunKey, slot_us: int
) -> Definition:
    """Return a job's definition with the values of a run whose first run is ``work``.

    Raises RefusedError if the schedule of that first run is unknown, ScheduleError and StoreError.
    """
    if not may_predate_schedule(job, run, slot_us):
        return with_run_values(job, slot_us, work.id)
    version = await _first_version(store, job, run, work)
    if version is None or (has_periods(job.definition) and not version.definition.active_schedule):
        message = (
            "the run's period is unknown: the job was edited since its first run, and no schedule"
            " of that time is stored; send the request for this period yourself"
        )
        raise RefusedError(message)
    return with_run_values(job, slot_us, work.id, version.definition)


async def _first_version(store: Store, job: Job, run: Run, work: RunKey) -> JobVersion | None:
    """Return the version that created the first run of some work; None = it is gone."""
    versions = await store.job_versions(job.id)
    if run.parent:  # a follower's slot can be much older than its first run
        first_runs = await store.get_runs([work])
        return numbered(versions, first_runs.get(work, run).version)
    if work.trigger_id:  # the slot of a manual run is the time of its request
        return version_of_planned(versions, work.slot_us, job.version)

    [latest_rows] = await store.slot_runs([(job.id, work.slot_us)])
    rows = [row for row in latest_rows if (row.until_us or row.key.slot_us) >= work.slot_us]
    highest = min((row.version for row in rows), default=job.version)
    is_only_backfilled = bool(rows) and all(row.key.trigger_id for row in rows)
    if is_only_backfilled:
        likely = numbered(versions, highest)
    else:
        likely = version_of_planned(versions, work.slot_us, highest)
    return None if likely is None else nearest_with_slot(job, versions, likely, work.slot_us)
