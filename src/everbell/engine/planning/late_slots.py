"""Reads the extra facts that decisions about late slots need. Slots on time cost no query.

*Failed work* is the list of what a user may still want to retry.

The run loop calls ``with_failed_work`` before it stores decisions, and the other functions before
it plans. Those others raise StoreError.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable

from msgspec.structs import replace

from everbell.domain.jobs.kinds import kind_of
from everbell.domain.jobs.run_values import previous_slot_us
from everbell.domain.ledger.decision import Decision, DueJob
from everbell.domain.ledger.overlap import QUEUE_MAX
from everbell.domain.ledger.repairs import is_part_of_repair, keeps_pace, may_lose_slots
from everbell.domain.remembered import Topic
from everbell.domain.run import UNFINISHED, Run, RunKey
from everbell.domain.runs.work import lists_its_slot
from everbell.domain.urls.pings import scope_of, undecided_slots
from everbell.engine.job_cache.catalog import Catalog, Entry
from everbell.ports.store import RunFilter, Store

BLOCKING_RUNS_READ = 10
"""How many of a job's newest unfinished runs show whether it is being repaired."""
BEFORE_PLAN_US = 20_000
"""A slot that is due this soon may be decided by the same iteration, which rereads the clock."""


async def with_late_runs(
    store: Store, catalog: Catalog, due: list[DueJob], now_us: int
) -> list[DueJob]:
    """Return the due jobs, with ``has_late_run`` set on those that have a queued catch-up run.

    Only jobs for which that can change the decision about a slot are checked.
    """

    def keeps_one_late_run(job: DueJob) -> bool:
        entry = catalog.get(job.id, job.version)
        if entry is None or entry.job.definition.is_one_time:
            return False
        definition = entry.job.definition
        return definition.overlap == "skip" and definition.misfire.policy == "latest"

    behind = [job for job in due if job.queued and job.next_slot_us < now_us]
    job_ids = tuple(job.id for job in behind if keeps_one_late_run(job))
    if not job_ids:
        return due
    where = RunFilter(job_ids=job_ids, states=("queued",), triggers=("catch_up",), future=None)
    late_runs = await store.list_runs(where, len(job_ids) + QUEUE_MAX)
    ids_with_late_run = {run.key.job_id for run in late_runs if run.attempt == 1}
    return [replace(job, has_late_run=True) if job.id in ids_with_late_run else job for job in due]


async def with_held_catch_ups(
    store: Store, catalog: Catalog, due: list[DueJob], now_us: int
) -> list[DueJob]:
    """Return the due jobs, with ``follows_catch_ups`` set where a slot could otherwise be lost."""
    previous_us_by_job: dict[int, int | None] = {}
    for job in due:
        is_blocked = (job.active or job.queued) and job.next_slot_us <= now_us
        entry = catalog.get(job.id, job.version) if is_blocked else None
        if entry and entry.schedule and entry.job.definition.overlap in {"skip", "replace"}:
            previous_us_by_job[job.id] = entry.schedule.previous_us(job.next_slot_us)
    if not previous_us_by_job:
        return due
    where = RunFilter(states=UNFINISHED, triggers=("catch_up",), future=None)
    catch_ups = await store.runs_of_jobs(previous_us_by_job, where, 1)
    previous_runs = [runs[0] for runs in catch_ups.values() if runs]
    if not previous_runs:
        return due
    releases_us = await store.last_releases_us([run.key.job_id for run in previous_runs], now_us)
    # Without a release since, the previous slot catches up after an outage, not after a hold.
    held_ids = {
        run.key.job_id
        for run in previous_runs
        if releases_us.get(run.key.job_id, 0) > run.key.slot_us
    }
    return [replace(job, follows_catch_ups=True) if job.id in held_ids else job for job in due]


async def with_repairs(
    store: Store, catalog: Catalog, due: list[DueJob], now_us: int
) -> list[DueJob]:
    """Return the due jobs, with ``waits_for_repair`` set. Only blocked jobs cost a query."""
    entries: dict[int, Entry] = {}
    for job in due:
        entry = catalog.get(job.id, job.version) if job.active or job.queued else None
        if entry and may_lose_slots(entry.job.definition):
            entries[job.id] = entry
    # Once one of them is due, read all: the others may come due during the queries.
    soon_us = now_us + BEFORE_PLAN_US
    if not (entries and any(job.id in entries and job.next_slot_us <= soon_us for job in due)):
        return due

    async def newest(job_ids: Iterable[int], where: RunFilter, limit: int) -> dict[int, list[Run]]:
        return await store.runs_of_jobs(dict.fromkeys(job_ids), where, limit)

    is_unfinished = RunFilter(states=UNFINISHED, future=False, now_us=now_us)
    unfinished = await newest(entries, is_unfinished, BLOCKING_RUNS_READ)
    repaired_ids = {
        job_id for job_id, runs in unfinished.items() if any(map(is_part_of_repair, runs))
    }
    if not repaired_ids:
        return due
    active = await newest(repaired_ids, is_unfinished.only_with_permit(), BLOCKING_RUNS_READ)
    successes = await newest(repaired_ids, RunFilter(states=("succeeded",), future=None), 1)

    def waits(job: DueJob) -> bool:
        entry = entries[job.id] if job.id in repaired_ids else None
        if entry is None or entry.schedule is None:
            return False
        gap_us = job.next_slot_us - previous_slot_us(entry.schedule, job.next_slot_us)
        runs = [*active[job.id], *successes[job.id]]
        return keeps_pace(entry.job.definition, runs, gap_us, now_us)

    return [replace(job, waits_for_repair=True) if waits(job) else job for job in due]


async def with_reported_slots(
    store: Store, catalog: Catalog, due: list[DueJob], now_us: int
) -> list[DueJob]:
    """Return the due jobs, with ``reported_us`` set on external jobs whose slots have passed."""
    key_by_scope: dict[Topic, RunKey] = {}
    for job in due:
        entry = catalog.get(job.id, job.version) if job.next_slot_us <= now_us else None
        if entry and entry.schedule and kind_of(entry.job.definition.action).runs_elsewhere:
            for slot_us in undecided_slots(entry.schedule, job.next_slot_us, now_us, QUEUE_MAX):
                key = RunKey(slot_us, job.id)
                key_by_scope[scope_of(key)] = key
    if not key_by_scope:
        return due
    reported_us: dict[int, set[int]] = defaultdict(set)
    for scope, _, _ in await store.recall(list(key_by_scope)):
        key = key_by_scope[Topic(scope)]
        reported_us[key.job_id].add(key.slot_us)
    return [replace(job, reported_us=tuple(reported_us[job.id])) for job in due]


async def with_stranded_runs(store: Store, due: list[DueJob], now_us: int) -> list[DueJob]:
    """Return the due jobs with their ``stranded`` runs counted, for a node that is starting."""
    busy = [job for job in due if job.active and job.next_slot_us < now_us]
    if not busy:
        return due
    where = RunFilter(job_ids=tuple(job.id for job in busy), future=None).only_with_permit()
    runs = await store.list_runs(where, len(busy) + QUEUE_MAX)
    stranded = Counter(
        run.key.job_id for run in runs if run.state == "queued" and run.due_us <= now_us
    )
    return [replace(job, stranded=stranded[job.id]) for job in due]


def with_failed_work(catalog: Catalog, decisions: list[Decision]) -> list[Decision]:
    """Return decisions that list the slot of a one-time job as failed work, if it never ran."""

    def gives_up_work(decision: Decision) -> bool:
        if all(slot.state == "queued" for slot in decision.unclaimed_slots):
            return False
        entry = catalog.get(decision.job_id, decision.version)
        return entry is not None and lists_its_slot(entry.job.definition)

    job_ids = {
        decision.job_id
        for decision in decisions
        if decision.unclaimed_slots and gives_up_work(decision)
    }
    if not job_ids:
        return decisions
    return [
        replace(decision, is_failed_work=True) if decision.job_id in job_ids else decision
        for decision in decisions
    ]
