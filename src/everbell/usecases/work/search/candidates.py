"""The first step in finding the slots that need a retry: those with a run that isn't done.

These are only *candidates*, because a retry may have succeeded since. ``states`` checks that.
``read_candidates`` serves lists, retries and ``counts``, which page through one job after another.
``first_candidates`` serves a count that wants a sample from each of many jobs.

Consecutive missed or skipped slots can share one row, called a *range*, which reaches from its
``slot_us`` to its ``until_us``. If an hourly job was down from 01:00 to 05:00, one row may stand
for five slots, and we recompute those from the job's schedule.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.slot_versions import schedule_of, version_of_planned
from everbell.domain.run import Run, RunKey
from everbell.domain.work.slots import is_undone
from everbell.ports.store import RunFilter
from everbell.usecases.context import Services
from everbell.usecases.work.search.known_slots import KnownSlots

_NOT_DONE = RunFilter(
    triggers=("schedule", "catch_up", "chain", "backfill", "retry"),
    future=None,
    without_done=True,
    oldest_first=True,
)


class Position(NamedTuple):
    """A place in the search, which goes by job id and then by slot. Slot 0 is a job's beginning."""

    job_id: int
    slot_us: int = 0


class Candidate(NamedTuple):
    """A slot that may be undone. ``row`` is one of its runs, or the range that contains it."""

    job: Job
    slot_us: int
    row: Run

    @property
    def key(self) -> RunKey:
        """The key of the slot's planned run."""
        return RunKey(self.slot_us, self.job.id)


class Candidates(NamedTuple):
    """Slots sorted by job and time, and where the search continues; None = it is complete."""

    slots: list[Candidate]
    next: Position | None


async def read_candidates(
    services: Services, jobs: Sequence[Job], from_us: int, to_us: int, limit: int
) -> Candidates:
    """Return up to ``limit`` slots of jobs that are sorted by id, between two inclusive times."""
    if not jobs:
        return Candidates([], None)
    store = services.store
    where = replace(_NOT_DONE, from_us=from_us, to_us=to_us)
    known = await KnownSlots.read(store, [job.id for job in jobs])
    # A range that begins before `from_us` may reach into the period, but the filter only compares
    # its first slot. So also read each job's last row before the period.
    earlier_rows: Sequence[Sequence[Run]] = [()] * len(jobs)
    if from_us:
        earlier_rows = await store.slot_runs([(job.id, from_us - 1) for job in jobs])

    found: list[Candidate] = []
    for job, earlier in zip(jobs, earlier_rows, strict=True):
        # Query one job at a time, so that no further history is read once the page is full.
        rows = await store.list_runs(replace(where, job_id=job.id), limit)
        is_cut = len(rows) == limit
        last_us = rows[-1].key.slot_us if is_cut else to_us
        row_by_slot = {row.key.slot_us: row for row in rows if known.has(row.key, row)}
        if ranges := [row for row in (*earlier, *rows) if row.until_us and is_undone(row)]:
            versions = await store.job_versions(job.id)
            period = range(max(from_us, known.from_us), last_us + 1)
            row_by_slot |= await services.offload.run(_expand, job, versions, ranges, period, limit)
            kept_us = [
                at_us for at_us in known.kept_us.get(job.id, ()) if from_us <= at_us <= last_us
            ]
            row_by_slot |= _ranges_of(kept_us, ranges)

        found += [Candidate(job, slot_us, row_by_slot[slot_us]) for slot_us in sorted(row_by_slot)]
        if len(found) >= limit:
            del found[limit:]
            return Candidates(found, Position(job.id, found[-1].slot_us + 1))
        if is_cut:
            return Candidates(found, Position(job.id, last_us + 1))
    return Candidates(found, None)


def _ranges_of(slots_us: Sequence[int], ranges: Sequence[Run]) -> dict[int, Run]:
    """Return the range of each of these slots that is in one."""
    return {
        slot_us: row
        for row in ranges
        for slot_us in slots_us
        if row.key.slot_us <= slot_us <= (row.until_us or 0)
    }


async def first_candidates(
    services: Services, jobs: Sequence[Job], starts_us: Mapping[int, int], to_us: int, total: int
) -> list[Candidates]:
    """Return the oldest candidates of each job that has any. Those jobs share ``total`` equally.

    Each job is searched from its own time in ``starts_us``.
    """
    store = services.store
    where = replace(_NOT_DONE, to_us=to_us)

    # Find the jobs that have anything to show, so that the others take no share. That includes a
    # range which begins before the job's start time, and reaches past it.
    rows_before = await store.slot_runs([(job.id, starts_us[job.id] - 1) for job in jobs])
    begun_ranges = {
        job.id: [row for row in rows if row.until_us and row.until_us >= starts_us[job.id]]
        for job, rows in zip(jobs, rows_before, strict=True)
    }
    first_rows = await store.runs_of_jobs(starts_us, where, 1)
    jobs = [job for job in jobs if first_rows[job.id] or begun_ranges[job.id]]
    if not jobs:
        return []

    share = max(total // len(jobs), 1)
    limit = share + 1  # one more shows whether the search is complete
    starts_us = {job.id: starts_us[job.id] for job in jobs}
    rows_by_job = await store.runs_of_jobs(starts_us, where, limit)
    versions = await store.versions_of_jobs(list(starts_us))

    # Turn each job's rows into slots, and cut them off at its share.
    searches = []
    for job in jobs:
        rows = rows_by_job[job.id]
        is_cut = len(rows) == limit
        last_us = rows[-1].key.slot_us if is_cut else to_us
        ranges = [row for row in (*begun_ranges[job.id], *rows) if row.until_us and is_undone(row)]
        row_by_slot = {row.key.slot_us: row for row in rows}
        if ranges:
            period = range(starts_us[job.id], last_us + 1)
            row_by_slot |= await services.offload.run(
                _expand, job, versions[job.id], ranges, period, limit
            )
        if slots_us := sorted(row_by_slot)[:share]:
            found = [Candidate(job, slot_us, row_by_slot[slot_us]) for slot_us in slots_us]
            has_more = is_cut or len(row_by_slot) > share
            end = Position(job.id, slots_us[-1] + 1) if has_more else None
            searches.append(Candidates(found, end))
    return searches


def _expand(
    job: Job, versions: Sequence[JobVersion], ranges: Sequence[Run], period: range, limit: int
) -> dict[int, Run]:
    """Return the first ``limit`` slots of ranges within a period, each with its range.

    The slots come from the schedule that the job had at the time, which may have been edited since.
    """
    row_by_slot: dict[int, Run] = {}
    for row in ranges:
        assert row.until_us is not None
        version = version_of_planned(versions, row.key.slot_us, row.version)
        schedule = None if version is None else schedule_of(job, version)
        if schedule is None or len(row_by_slot) >= limit:
            continue
        after_us = max(row.key.slot_us, period.start) - 1
        until_us = min(row.until_us, period.stop - 1)
        slots_us = schedule.slots_us(after_us, limit - len(row_by_slot), until_us)
        row_by_slot.update(dict.fromkeys(slots_us, row))
    return row_by_slot
