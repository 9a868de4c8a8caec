"""Checks which slots are still *open*: undone, or with a run that hasn't ended yet.

A slot's own row doesn't tell. Monday's export stays ``failed`` even after its retry has succeeded,
so we read all runs that attempt the same *work*: the planned run, its retries and backfills, and
the run to which ``job run-instead`` has moved it.

A *follower* is a job that another job, its *leader*, starts through ``then``. A follower's run has
the slot of its leader's run, and is separate work from any planned run of the follower.
"""

from collections.abc import Sequence
from itertools import dropwhile

from everbell.core.pipelines.advice import blocked_by
from everbell.core.work.runs import read_works
from everbell.core.work.slots import PASS_RUNS_MAX, followers_of_slots
from everbell.domain.job import Job
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.runs.states import FAILED, FINAL
from everbell.domain.work.results import (
    deciding_run,
    is_done,
    is_skipped_for_others,
    is_work_done,
)
from everbell.domain.work.slots import Dismissal, UndoneSlot, is_open
from everbell.ports.store import RunFilter, Store
from everbell.ports.work import SlotEnd, WorkStore
from everbell.usecases.ledger.period_overlaps import without_covered
from everbell.usecases.work.search.candidates import Candidate

LATEST_ROWS = 5
"""How many of a job's newest rows are searched for its latest slot."""
_WITHDRAWN = frozenset({ReasonCode.DISABLED, ReasonCode.QUARANTINED, ReasonCode.RESCHEDULED})
"""The reasons of rows that only record a change of the job. Such a row doesn't count as its latest
slot, so it can't hide a failure before it."""


async def open_slots(store: Store, candidates: Sequence[Candidate]) -> list[UndoneSlot]:
    """Return the open work at the candidates, which are slots with a run that isn't done."""
    if not candidates:
        return []
    runs = await store.runs_at_slots([candidate.key for candidate in candidates])
    # The run of a moved slot and its retries have another time, so read them separately.
    work_of_moved = await read_works(store, [run for run in runs if run.skip_note is not None])
    # A follower's run has a `parent`. It is only scheduled work if its chain began with a slot, and
    # each earlier run of the chain has succeeded.
    follower_keys = await followers_of_slots(store, [run for run in runs if run.parent])

    # Group the runs by their work. Any other run, such as a manual one, isn't scheduled work.
    own_runs: dict[RunKey, list[Run]] = {}  # by slot
    following_runs: dict[RunKey, dict[int, list[Run]]] = {}  # by slot, then by the leader's job id
    for run in runs:
        slot = _slot_of(run.key)
        if run.key in work_of_moved:
            own_runs.setdefault(slot, []).extend(work_of_moved[run.key].runs)
        elif is_of_slot(run.key):
            own_runs.setdefault(slot, []).append(run)
        elif run.key in follower_keys:
            # Runs that follow one job at one slot do the same work, even if that job ran twice.
            leader_id = RunKey.parse(run.parent).job_id
            following_runs.setdefault(slot, {}).setdefault(leader_id, []).append(run)

    slots = []
    for candidate in candidates:
        # Several missed slots can share one row, which counts as a run of each of them.
        in_range = [candidate.row] if candidate.row.until_us else []
        # A slot can have several pieces of work: its own, and one for each leader of the job.
        runs_by_work = {candidate.key: [*own_runs.get(candidate.key, ()), *in_range]}
        for following in following_runs.get(candidate.key, {}).values():
            runs_by_work[following[0].key] = following
        # One run that is done settles the work, unless it was repeated. Otherwise, the work has the
        # state of its deciding run: an unfinished one, or else the last.
        for key, of_work in runs_by_work.items():
            if of_work and not is_work_done(of_work):
                slots.append(UndoneSlot(job=candidate.job, key=key, run=deciding_run(of_work)))

    # If an edit of the schedule has skipped a slot, a later slot may have taken over its period.
    # Retrying the skipped one would then send that period twice.
    slots = await without_covered(store, [slot for slot in slots if is_open(slot.run)])
    return await _without_repeated_leaders(store, slots)


async def _without_repeated_leaders(store: WorkStore, slots: list[UndoneSlot]) -> list[UndoneSlot]:
    """Leave out a follower whose leader is running the same slot again, and will restart it."""
    leaders = {
        slot.key: _slot_of(RunKey.parse(slot.run.parent)) for slot in slots if slot.run.parent
    }
    runs = await store.runs_at_slots(list(leaders.values())) if leaders else []
    repeated = {_slot_of(run.key) for run in runs if run.state not in FINAL and is_of_slot(run.key)}
    return [slot for slot in slots if leaders.get(slot.key) not in repeated]


def _slot_of(key: RunKey) -> RunKey:
    return RunKey(key.slot_us, key.job_id)


async def open_latest_slots(store: Store, jobs: Sequence[Job], now_us: int) -> list[UndoneSlot]:
    """Return the latest slot of each job, if it is open and no later run makes up for it."""
    if not jobs:
        return []
    where = RunFilter(triggers=("schedule", "catch_up", "chain"), to_us=now_us, future=None)
    newest = await store.runs_of_jobs({job.id: None for job in jobs}, where, 1)

    # Most jobs are fine, because they have no run yet or their newest run is done.
    unsure = [job for job in jobs if not all(map(is_done, newest[job.id]))]
    if not unsure:
        return []
    rows_by_job = await store.runs_of_jobs({job.id: None for job in unsure}, where, LATEST_ROWS)

    # For the others, find the latest slot. A follower's run only counts as a slot if its chain
    # began with one, and has succeeded up to there. So ignore a follower that a manual run has
    # started, or one that reacts to its leader's failure.
    followers = [row for job in unsure for row in rows_by_job[job.id] if row.parent]
    follower_keys = await followers_of_slots(store, followers)
    candidates = []
    for job in unsure:
        rows = [row for row in rows_by_job[job.id] if not row.parent or row.key in follower_keys]
        if row := _latest_row(rows):
            candidates.append(Candidate(job, row.until_us or row.key.slot_us, row))
    slots = await open_slots(store, candidates)

    # A later run, such as a manual one, makes up for the slot, unless another job needs that slot.
    ends = [
        SlotEnd(
            job_id=slot.job.id,
            slot_us=slot.key.slot_us,
            ended_us=slot.run.finished_us or slot.key.slot_us,
            # A run of an older slot counts too, if it ended after this one. To keep the query
            # cheap, look only as far back as the oldest row that we have read.
            searched_from_us=rows_by_job[slot.job.id][-1].key.slot_us,
        )
        for slot in slots
        if not slot.is_under_way
    ]
    superseded_ids = await store.jobs_with_later_run(ends, now_us) if ends else set()
    return [
        slot for slot in slots if slot.job.id not in superseded_ids or await _is_needed(store, slot)
    ]


async def open_pass_slots(store: Store, jobs: Sequence[Job]) -> list[UndoneSlot]:
    """Return the open slots that a person has backfilled or repeated.

    That request shows that the job's other slots don't make up for these.
    """
    job_by_id = {job.id: job for job in jobs}
    runs = await store.undone_pass_runs(list(job_by_id), PASS_RUNS_MAX) if jobs else []
    run_by_slot = {_slot_of(run.key): run for run in runs}
    candidates = [
        Candidate(job_by_id[slot.job_id], slot.slot_us, run) for slot, run in run_by_slot.items()
    ]
    return await open_slots(store, candidates)


def _latest_row(newest_first: Sequence[Run]) -> Run | None:
    """Return the row of a job's latest slot, or that of a failed run that made it skip.

    If the 02:00 run was still going at 03:00 and then failed, the 03:00 slot was skipped for
    overlap. The run to retry is then that of 02:00.
    """
    rows = [row for row in newest_first if row.reason_code not in _WITHDRAWN]
    tried = next(dropwhile(is_skipped_for_others, rows), None)
    if tried is not None and tried.state in FAILED:
        return tried
    return rows[0] if rows else None


async def _is_needed(store: Store, slot: UndoneSlot) -> bool:
    """Return whether another job is blocked by this slot. ``needs`` ignores manual runs."""
    blocked = await blocked_by(store, slot.job)
    return any(other.need.slot_us == slot.key.slot_us for other in blocked)


async def without_dismissed(store: WorkStore, slots: Sequence[UndoneSlot]) -> list[UndoneSlot]:
    """Return the slots that no user has given up with ``everbell failed dismiss``."""
    if not slots:
        return []
    by_job: dict[int, list[Dismissal]] = {slot.job.id: [] for slot in slots}
    for dismissal in await store.list_dismissals(list(by_job)):
        by_job[dismissal.job_id].append(dismissal)
    return [
        slot
        for slot in slots
        if not any(dismissal.covers(slot) for dismissal in by_job[slot.job.id])
    ]
