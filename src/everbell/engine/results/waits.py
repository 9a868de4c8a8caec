"""Moves the deadline of runs that wait for the jobs in their ``needs``.

Such a run is queued, and its ``due_us`` is the *deadline* at which it stops waiting. The deadline
moves in two cases. After an *outage*, a time in which no node ran, the heartbeat gives the runs
that time back. When a job's ``wait`` changes, ``needs.py`` applies the new value.
"""

from collections.abc import Sequence

from everbell.domain.errors import ScheduleError
from everbell.domain.job import Job
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.policies import Needs
from everbell.domain.ledger.outage import Outage
from everbell.domain.pipelines.needs import wait_us
from everbell.domain.run import RunKey
from everbell.ports.needs import MovedWait, WaitingRun
from everbell.ports.store import Store

PAGE = 500
"""How many waiting runs are read or moved at once."""


async def extend_waits(store: Store, outage: Outage, now_us: int) -> int:
    """Give waiting runs back the time of an outage; return how many. Raises StoreError.

    Nodes that return at the same moment may each do it; a run still gets at most one whole wait.
    """
    # Read all first: a run that was moved would be on a later page again.
    page = await store.waiting_runs(outage.from_us, PAGE)
    pages = [page]
    while len(page) == PAGE:
        page = await store.waiting_runs(outage.from_us, PAGE, page[-1])
        pages.append(page)
    count = 0
    for page in pages:
        count += await _move(store, page, now_us, outage)
    return count


async def follow_changes(store: Store, runs: Sequence[WaitingRun], now_us: int) -> int:
    """Apply the current ``wait`` of changed jobs; return for how many runs. Raises StoreError."""
    # ``wait_version`` is the version of the job from which the run's deadline was computed.
    outdated = [run for run in runs if run.wait_version != run.version]
    return await _move(store, outdated, now_us, outage=None)


async def _move(
    store: Store, runs: Sequence[WaitingRun], now_us: int, outage: Outage | None
) -> int:
    """Store the new deadlines of runs, and return how many were stored."""
    if not runs:
        return 0
    runs_by_job: dict[int, list[WaitingRun]] = {}
    for run in runs:
        runs_by_job.setdefault(run.key.job_id, []).append(run)
    moves = []
    for job in await store.get_jobs(sorted(runs_by_job)):
        needs = job.definition.needs
        if needs is None or job.quarantined:
            continue
        job_runs = runs_by_job[job.id]
        is_changed = any(run.wait_version != job.version for run in job_runs)
        versions = await store.job_versions(job.id) if is_changed else []
        needs_by_version = {version.version: version.definition.needs for version in versions}
        for run in job_runs:
            old_needs = needs_by_version.get(run.wait_version) or needs
            deadline_us = _deadline_us(run, _next_slot_us(job, run.key), old_needs, needs, outage)
            due_us = max(deadline_us, now_us, run.key.slot_us)
            moves.append(MovedWait(run=run, due_us=due_us, version=job.version))
    return await store.move_waits(moves) if moves else 0


def _deadline_us(
    run: WaitingRun, next_slot_us: int | None, old: Needs, new: Needs, outage: Outage | None
) -> int:
    """Return a run's deadline after its job's needs have changed, and after an outage."""
    slot_us = run.key.slot_us
    new_wait_us = wait_us(new, slot_us, next_slot_us)
    old_wait_us = wait_us(old, slot_us, next_slot_us)
    deadline_us = run.due_us + new_wait_us - old_wait_us
    if outage is None:
        return deadline_us
    # The run gets the length of the outage back, but at most one whole wait after the outage.
    # Say a slot at 02:00 waits until 03:00. An outage from 02:30 to 05:00 extends that to 05:30. If
    # a second node that returns does the same, the result is cut to 06:00.
    extended_us = deadline_us + outage.to_us - outage.from_us
    latest_us = max(outage.to_us, slot_us) + new_wait_us
    return max(deadline_us, min(extended_us, latest_us))


def _next_slot_us(job: Job, key: RunKey) -> int | None:
    """Return the job's next slot, before which the run must stop waiting.

    None = there is no such limit, as for retries and backfills.
    """
    if not key.is_planned:
        return None
    try:
        schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    except ScheduleError:
        return None
    return None if schedule is None else schedule.next_us(key.slot_us)
