"""Follows ``needs`` through the ledger: what a run waits for, and which runs wait for it."""

from __future__ import annotations

from collections import deque
from datetime import UTC, datetime, tzinfo
from functools import partial
from typing import NamedTuple

from everbell.core.pipelines.needed import needing, needs_of, read_needs, read_slots
from everbell.core.pipelines.repair import repair_of
from everbell.core.runs import work_key
from everbell.domain.errors import ScheduleError
from everbell.domain.job import US, Job, compile_schedule
from everbell.domain.pipelines.needs import (
    Need,
    has_given_up,
    must_wait,
    replaced_until_us,
)
from everbell.domain.run import FINAL, PLANNED, Run, RunKey
from everbell.domain.runs.keys import is_of_slot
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
    slots = [(job, key.slot_us)]
    seen = {job.id}
    for step, slot_us in slots:
        end_us = _next_slot_us(step, slot_us)
        for other in await needing(store, step, STEPS_MAX) if len(slots) <= STEPS_MAX else ():
            own_us = _next_slot_us(other, slot_us - 1)
            is_within = own_us is not None and (end_us is None or own_us < end_us)
            if own_us is not None and is_within and other.enabled and other.id not in seen:
                seen.add(other.id)
                slots += [(other, own_us)] if own_us > other.created_us else []
    if len(slots) == 1 and job.definition.needs is None:
        return Graph({}, is_complete=True)
    steps: dict[StepKey, Step] = {}
    found = await read_slots(store, slots[: STEPS_MAX // 2])
    is_complete = len(slots) == len(found)
    while found := list({key_of(it): it for it in found if key_of(it) not in steps}.values()):
        room = STEPS_MAX - len(steps)
        found, is_complete = found[:room], is_complete and len(found) <= room
        steps |= {key_of(need): Step(need) for need in found}
        jobs = {it.id: it for it in await store.get_jobs([need.job_id for need in found])}
        known = [it for it in found if it.job_id in jobs and it.slot_us is not None]
        asked = [(jobs[it.job_id], RunKey(it.slot_us or 0, it.job_id)) for it in known]
        answers = await read_needs(store, asked)
        for need, needs in zip(known, answers, strict=True):
            steps[key_of(need)] = Step(need, tuple(map(key_of, needs)))
        found = [need for needs in answers for need in needs] if room > 0 else []
    return Graph(steps, is_complete)


async def downstream_of(store: Store, job: Job, key: RunKey) -> Downstream:
    """Return the runs that gave up waiting for the slot of a run, directly or through others."""
    found: list[tuple[Run, Job]] = []
    waiting = deque([(job, key.slot_us)] if is_of_slot(key) else [])
    seen = {(job.id, key.slot_us)}
    while waiting and len(found) <= RETRIES_MAX and len(seen) <= SEARCHED_MAX:
        step, slot_us = waiting.popleft()
        for other in await needing(store, step, SEARCHED_MAX):
            if len(found) > RETRIES_MAX:
                break
            for run in await _slots_behind(store, step, slot_us, other):
                if (other.id, run.key.slot_us) not in seen:
                    seen.add((other.id, run.key.slot_us))
                    waiting.append((other, run.key.slot_us))
                    found += [(run, other)] if has_given_up(run) and not other.quarantined else []
    return Downstream(found[:RETRIES_MAX], bool(waiting) or len(found) > RETRIES_MAX)


async def _slots_behind(store: Store, job: Job, slot_us: int, other: Job) -> list[Run]:
    """Return the deciding runs of the slots of ``other`` that need a slot of a job, and that wait
    for it or have given up at some time.
    """
    end_us = _next_slot_us(job, slot_us)
    from_us = await _first_replaced_us(store, job, slot_us)
    where = RunFilter(job_id=other.id, from_us=from_us, to_us=end_us and end_us - 1, future=False)
    slots: dict[int, list[Run]] = {}
    for run in reversed(await store.list_runs(where, 2 * SEARCHED_MAX)):
        if is_of_slot(run.key):
            slots.setdefault(run.key.slot_us, []).append(run)
    runs = [
        deciding_run(runs)
        for runs in slots.values()
        if any(has_given_up(it) or it.state not in FINAL for it in runs)
    ]
    answers = await read_needs(store, [(other, run.key) for run in runs])
    return [
        run
        for run, needs in zip(runs, answers, strict=True)
        if any((need.job_id, need.slot_us) == (job.id, slot_us) for need in needs)
    ]


async def _first_replaced_us(store: Store, job: Job, slot_us: int) -> int:
    """Return the first of the missed slots that a slot may have replaced, or else that slot."""
    where = RunFilter(job_id=job.id, to_us=slot_us, triggers=tuple(sorted(PLANNED)))
    for run in await store.list_runs(where, STEPS_MAX):
        if (replaced_until_us(run, job.definition) or 0) >= slot_us:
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
    return f"waits for {first.text(local)}{others}; the wait ends at {local(run.due_us)}"


def _local_time(zone: tzinfo, now_us: int, at_us: int) -> str:
    """Return a time such as ``02:00 CET``, with its date unless that is today."""
    at, now = (datetime.fromtimestamp(it // US, zone) for it in (at_us, now_us))
    day = "" if at.date() == now.date() else f"{at:%Y-%m-%d} "
    return f"{day}{at:%H:%M}{f':{at:%S}' if at.second else ''} {at:%Z}"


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
