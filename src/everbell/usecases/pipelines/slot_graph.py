"""Follows ``needs`` through the ledger: what a run waits for, and which runs wait for it."""

from __future__ import annotations

from collections import deque
from datetime import UTC, datetime, tzinfo
from functools import partial
from typing import NamedTuple

from everbell.core.pipelines.needed import needing, needs_of, read_needs, read_slots
from everbell.core.pipelines.repair import repair_of
from everbell.core.pipelines.slots import replaced_until_us
from everbell.core.runs import with_replacements, work_key
from everbell.domain.errors import ScheduleError
from everbell.domain.job import US, Job, compile_schedule
from everbell.domain.pipelines.needs import (
    Need,
    has_given_up,
    must_wait,
)
from everbell.domain.run import FINAL, PLANNED, Run, RunKey
from everbell.domain.runs.keys import is_of_slot, is_replacement
from everbell.domain.runs.work import deciding_run
from everbell.ports.store import RunFilter, Store
from everbell.shapes.times import zone_of
from everbell.usecases.context import Actor, Services, require_on

STEPS_MAX = 60
"""Maximum steps of a graph."""
SEARCHED_MAX = 1000
"""Maximum slots that a search for downstream runs visits, and jobs that it reads at once."""
RETRIES_MAX = 100
"""Maximum downstream runs that one request retries."""

StepKey = tuple[str, int | None]
"""The name of a job, and its slot."""


class Step(NamedTuple):
    """A slot of a job, and the steps that it needs."""

    need: Need
    needs: tuple[StepKey, ...] = ()


class Graph(NamedTuple):
    """Steps by key; ``is_complete`` False = some were left out."""

    steps: dict[StepKey, Step]
    is_complete: bool


class Downstream(NamedTuple):
    """Runs that gave up, each after those that it needs; ``has_more``: there may be others."""

    runs: list[tuple[Run, Job]]
    has_more: bool


def key_of(need: Need) -> StepKey:
    """Return the key of a step."""
    return need.job, need.slot_us


async def graph_of(store: Store, job: Job, key: RunKey) -> Graph:
    """Return the slot of a run, the slots that wait for it, and all that those need.

    Of a job that waits for it several times, only the first slot is a step.
    """
    if not is_of_slot(key):
        return Graph({}, is_complete=True)
    slots = await _with_waiting_slots(store, job, key.slot_us)
    if len(slots) == 1 and job.definition.needs is None:
        return Graph({}, is_complete=True)
    steps: dict[StepKey, Step] = {}
    # Half of the steps are left for the slots that these need. Each pass adds one level of those.
    level = await read_slots(store, slots[: STEPS_MAX // 2])
    is_complete = len(slots) == len(level)
    while True:
        unseen = {key_of(need): need for need in level if key_of(need) not in steps}
        if not unseen:
            return Graph(steps, is_complete)
        room = STEPS_MAX - len(steps)
        if len(unseen) > room:
            is_complete = False
        level = await _add_steps(store, steps, list(unseen.values())[:room])


async def _with_waiting_slots(store: Store, job: Job, slot_us: int) -> list[tuple[Job, int]]:
    """Return a slot, and the first slot of each job that waits for it, directly or not."""
    slots = [(job, slot_us)]
    seen_ids = {job.id}
    for needed_job, needed_us in slots:  # the list grows meanwhile
        if len(slots) > STEPS_MAX:
            break
        end_us = _next_slot_us(needed_job, needed_us)
        for dependent in await needing(store, needed_job, STEPS_MAX):
            dependent_us = _next_slot_us(dependent, needed_us - 1)
            if dependent_us is None or not dependent.enabled or dependent.id in seen_ids:
                continue
            if end_us is not None and dependent_us >= end_us:
                continue  # it needs a later slot
            seen_ids.add(dependent.id)
            if dependent_us > dependent.created_us:
                slots.append((dependent, dependent_us))
    return slots


async def _add_steps(store: Store, steps: dict[StepKey, Step], level: list[Need]) -> list[Need]:
    """Add a step for each slot of ``level`` to ``steps``; return what these slots need."""
    for need in level:
        steps[key_of(need)] = Step(need)
    jobs = {job.id: job for job in await store.get_jobs([need.job_id for need in level])}
    with_slot = [need for need in level if need.job_id in jobs and need.slot_us is not None]
    runs = [(jobs[need.job_id], RunKey(need.slot_us or 0, need.job_id)) for need in with_slot]
    needs_by_run = await read_needs(store, runs)
    next_level = []
    for need, needs in zip(with_slot, needs_by_run, strict=True):
        steps[key_of(need)] = Step(need, tuple(map(key_of, needs)))
        next_level += needs
    return next_level


async def downstream_of(store: Store, job: Job, key: RunKey) -> Downstream:
    """Return the runs that gave up waiting for the slot of a run, directly or through others."""
    given_up: list[tuple[Run, Job]] = []
    waiting = deque([(job, key.slot_us)] if is_of_slot(key) else [])
    seen = {(job.id, key.slot_us)}
    while waiting and len(given_up) <= RETRIES_MAX and len(seen) <= SEARCHED_MAX:
        needed_job, slot_us = waiting.popleft()
        for dependent in await needing(store, needed_job, SEARCHED_MAX):
            if len(given_up) > RETRIES_MAX:
                break
            for run in await _slots_behind(store, needed_job, slot_us, dependent):
                work = await work_key(store, run)
                if (dependent.id, work.slot_us) not in seen:
                    seen.add((dependent.id, work.slot_us))
                    waiting.append((dependent, work.slot_us))
                    if has_given_up(run) and not dependent.quarantined:
                        given_up.append((run, dependent))
    has_more = bool(waiting) or len(given_up) > RETRIES_MAX
    return Downstream(given_up[:RETRIES_MAX], has_more)


async def _slots_behind(store: Store, job: Job, slot_us: int, dependent: Job) -> list[Run]:
    """Return the deciding runs of the slots of ``dependent`` that need a slot of a job.

    Only those slots count that wait for it, or have given up at some time.
    """
    end_us = _next_slot_us(job, slot_us)
    from_us = await _first_replaced_us(store, job, slot_us)
    to_us = end_us - 1 if end_us else end_us
    where = RunFilter(job_id=dependent.id, from_us=from_us, to_us=to_us, future=False)
    slots: dict[int, list[Run]] = {}
    for run in reversed(await store.list_runs(where, 2 * SEARCHED_MAX)):
        if is_of_slot(run.key):
            slots.setdefault(run.key.slot_us, []).append(run)
    runs_of_slots = [await with_replacements(store, slot_runs) for slot_runs in slots.values()]
    runs = [
        deciding_run(slot_runs)
        for slot_runs in runs_of_slots
        if any(has_given_up(run) or run.state not in FINAL for run in slot_runs)
    ]
    needs_by_run = await read_needs(store, [(dependent, run.key) for run in runs])
    return [
        run
        for run, needs in zip(runs, needs_by_run, strict=True)
        if any((need.job_id, need.slot_us) == (job.id, slot_us) for need in needs)
    ]


async def _first_replaced_us(store: Store, job: Job, slot_us: int) -> int:
    """Return the first of the slots that a slot may have replaced, or else that slot."""
    where = RunFilter(job_id=job.id, to_us=slot_us, triggers=tuple(sorted(PLANNED)))
    for run in await store.list_runs(where, STEPS_MAX):
        if (await replaced_until_us(store, job, run) or 0) >= slot_us:
            slot_us = run.key.slot_us
    return slot_us


def _next_slot_us(job: Job, after_us: int) -> int | None:
    try:
        schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    except ScheduleError:
        return None
    return None if schedule is None else schedule.next_us(after_us)


async def waits_text(store: Store, job: Job, run: Run, now_us: int) -> str:
    """Return what a waiting run waits for, in its job's time zone; "" = nothing any more."""
    needs = await needs_of(store, job, run.key)
    if not must_wait(needs):
        return ""
    unmet = [need for need in needs if need.state != "succeeded"]
    # A step that needs a person comes before one that only takes time.
    first = min(unmet, key=lambda need: need.state in {"undecided", "queued", "running"})
    others = f" (and for {len(unmet) - 1} more)" if len(unmet) > 1 else ""
    local = partial(_local_time, zone_of(job.definition.timezone) or UTC, now_us)
    if is_replacement(run.key) and run.key.slot_us > now_us:
        others += f", and starts at {local(run.key.slot_us)} at the earliest"
    return f"waits for {first.text(local)}{others}; the wait ends at {local(run.due_us)}"


def _local_time(zone: tzinfo, now_us: int, at_us: int) -> str:
    """Return a time such as ``02:00 CET``, with its date unless that is today."""
    moment = datetime.fromtimestamp(at_us // US, zone)
    today = datetime.fromtimestamp(now_us // US, zone).date()
    day = "" if moment.date() == today else f"{moment:%Y-%m-%d} "
    seconds = f":{moment:%S}" if moment.second else ""
    return f"{day}{moment:%H:%M}{seconds} {moment:%Z}"


async def repair_hint(store: Store, job: Job, run: Run) -> str:
    """Return the command that lets a run continue that waits or gave up; "" = there is none."""
    return (await repair_of(store, job, run)).hint


async def run_needs(services: Services, actor: Actor, job: Job, run: Run) -> list[Need]:
    """Return what a run needs."""
    require_on(actor, "read", job)
    return await needs_of(services.store, job, run.key)


async def run_graph(services: Services, actor: Actor, job: Job, run: Run) -> Graph:
    """Return the slots that a run needs, and those that wait for it."""
    require_on(actor, "read", job)
    return await graph_of(services.store, job, await work_key(services.store, run))


async def graph_at(services: Services, actor: Actor, job: Job, slot_us: int) -> Graph:
    """Return the graph of a job's slot, which may have no run yet."""
    require_on(actor, "read", job)
    return await graph_of(services.store, job, RunKey(slot_us, job.id))


async def run_downstream(services: Services, actor: Actor, job: Job, run: Run) -> Downstream:
    """Return the runs that gave up waiting for a run."""
    require_on(actor, "read", job)
    return await downstream_of(services.store, job, await work_key(services.store, run))
