"""Reads what has happened to the work of slots, including their retries and backfills."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import dropwhile

from everbell.core.owed import followers_of_slots
from everbell.core.pipelines.repair import blocked_by
from everbell.core.runs import read_works
from everbell.domain.job import Job
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.run import FINAL, Run, RunKey
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.runs.owed import Dismissal, OwedSlot, is_open
from everbell.domain.runs.work import (
    deciding_run,
    is_done,
    is_skipped_for_others,
    replacement_in_note,
)
from everbell.ports.store import RunFilter, Store
from everbell.ports.work import SlotEnd
from everbell.usecases.ledger.period_overlaps import without_covered
from everbell.usecases.runs.owed.candidates import Candidate

LATEST_ROWS = 5
"""How many of a job's newest rows are searched for its latest slot."""
_WITHDRAWN = frozenset({"disabled", "quarantined", "rescheduled"})
"""The reasons of rows that only record a change of the job. They hide no earlier slot."""


async def open_slots(store: Store, candidates: Sequence[Candidate]) -> list[OwedSlot]:
    """Return the scheduled work at these slots that is undone or under way."""
    if not candidates:
        return []
    runs = await store.runs_at_slots([candidate.key for candidate in candidates])
    moved = await read_works(store, [run for run in runs if replacement_in_note(run)])
    follower_keys = await followers_of_slots(store, [run for run in runs if run.parent])

    # The runs that follow the same job at one slot do the same work, even if that job ran twice.
    own_runs: dict[RunKey, list[Run]] = {}
    following_runs: dict[RunKey, dict[int, list[Run]]] = {}
    for run in runs:
        slot = _slot_of(run.key)
        if run.key in moved:
            own_runs.setdefault(slot, []).extend(moved[run.key].runs)
        elif is_of_slot(run.key):
            own_runs.setdefault(slot, []).append(run)
        elif run.key in follower_keys:
            leader_id = RunKey.parse(run.parent).job_id
            following_runs.setdefault(slot, {}).setdefault(leader_id, []).append(run)

    slots = []
    for candidate in candidates:
        in_range = [candidate.row] if candidate.row.until_us else []
        runs_by_work = {candidate.key: own_runs.get(candidate.key, in_range)}
        for following in following_runs.get(candidate.key, {}).values():
            runs_by_work[following[0].key] = following
        for key, of_work in runs_by_work.items():
            if of_work and not any(map(is_done, of_work)):
                slots.append(OwedSlot(job=candidate.job, key=key, run=deciding_run(of_work)))
    slots = await without_covered(store, [slot for slot in slots if is_open(slot.run)])
    return await _without_repeated_leaders(store, slots)


async def _without_repeated_leaders(store: Store, slots: list[OwedSlot]) -> list[OwedSlot]:
    """Leave out the followers whose leader is running the same slot again, which starts them."""
    leaders = {
        slot.key: _slot_of(RunKey.parse(slot.run.parent)) for slot in slots if slot.run.parent
    }
    runs = await store.runs_at_slots(list(leaders.values())) if leaders else []
    repeated = {_slot_of(run.key) for run in runs if run.state not in FINAL and is_of_slot(run.key)}
    return [slot for slot in slots if leaders.get(slot.key) not in repeated]


def _slot_of(key: RunKey) -> RunKey:
    return RunKey(key.slot_us, key.job_id)


async def open_latest_slots(store: Store, jobs: Sequence[Job], now_us: int) -> list[OwedSlot]:
    """Return the latest slot of each job, if it is open and no later run makes up for it."""
    if not jobs:
        return []
    where = RunFilter(triggers=("schedule", "catch_up", "chain"), to_us=now_us, future=None)
    rows_by_job = await store.runs_of_jobs({job.id: None for job in jobs}, where, LATEST_ROWS)
    unsure = [job for job in jobs if not all(map(is_done, rows_by_job[job.id][:1]))]
    followers = [row for job in unsure for row in rows_by_job[job.id] if row.parent]
    follower_keys = await followers_of_slots(store, followers)
    candidates = []
    for job in unsure:
        rows = [row for row in rows_by_job[job.id] if not row.parent or row.key in follower_keys]
        if row := _latest_row(rows):
            candidates.append(Candidate(job, row.until_us or row.key.slot_us, row))
    slots = await open_slots(store, candidates)

    ends = [
        SlotEnd(
            job_id=slot.job.id,
            slot_us=slot.key.slot_us,
            ended_us=slot.run.finished_us or slot.key.slot_us,
            searched_from_us=rows_by_job[slot.job.id][-1].key.slot_us,
        )
        for slot in slots
        if not slot.is_under_way
    ]
    superseded_ids = await store.jobs_with_later_run(ends, now_us) if ends else set()
    return [
        slot for slot in slots if slot.job.id not in superseded_ids or await _is_needed(store, slot)
    ]


def _latest_row(newest_first: Sequence[Run]) -> Run | None:
    """Return the row of a job's latest slot, or that of the failed run to which it gave way."""
    rows = [row for row in newest_first if row.reason not in _WITHDRAWN]
    tried = next(dropwhile(is_skipped_for_others, rows), None)
    if tried is not None and tried.state in FAILED:
        return tried
    return rows[0] if rows else None


async def _is_needed(store: Store, slot: OwedSlot) -> bool:
    """Return whether another job is blocked by a slot. A manual run doesn't count for that job."""
    blocked = await blocked_by(store, slot.job)
    return any(other.need.slot_us == slot.key.slot_us for other in blocked)


async def without_dismissed(store: Store, slots: Sequence[OwedSlot]) -> list[OwedSlot]:
    """Return the slots that no person has dismissed."""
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
