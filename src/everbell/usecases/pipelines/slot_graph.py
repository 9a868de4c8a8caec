"""Builds the dependency graph of a run from the ``needs`` of jobs, and finds its downstream runs.

If ``report`` needs ``export``, then ``export`` is upstream and ``report`` is downstream. Each step
of the graph is one slot of one job. A downstream run gives up, and fails without starting, if its
upstream runs don't succeed in time.

A downstream slot needs the latest upstream slot at or before its time. So Monday's export is needed
by the reports from its own time until just before Tuesday's export.
"""

from collections import deque
from datetime import UTC, datetime, tzinfo
from functools import partial
from typing import NamedTuple

from everbell.core.pipelines.deadlines import has_open_end
from everbell.core.pipelines.dependents import dependent_runs
from everbell.core.pipelines.needed import needing, needs_of, next_slot_us, read_needs, read_slots
from everbell.core.work.runs import work_key
from everbell.domain.job import Job
from everbell.domain.messages import Message, Text
from everbell.domain.pipelines.needs import (
    IN_PROGRESS,
    Need,
    has_given_up,
    must_wait,
)
from everbell.domain.remembered import FOREVER_US
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import is_of_slot, is_replacement
from everbell.domain.times import US
from everbell.ports.needs import NeedsStore
from everbell.ports.store import Store
from everbell.shapes.times import zone_of
from everbell.usecases.context import Actor, Services, require_on
from everbell.usecases.offload import InPlace, Offload

STEPS_MAX = 60
"""Maximum steps of a graph."""
SEARCHED_MAX = 1000
"""Maximum slots that a search for downstream runs visits, and jobs that it reads at once."""
RETRIES_MAX = 100
"""Maximum downstream runs that one request retries."""

StepKey = tuple[str, int | None]
"""The name of a job, and its slot."""


class Step(NamedTuple):
    """One slot of one job in the graph."""

    need: Need
    """The step's own job, slot and state."""
    needs: tuple[StepKey, ...] = ()
    """The keys of the steps directly upstream."""


class Graph(NamedTuple):
    """The dependency graph around one slot."""

    steps: dict[StepKey, Step]
    is_complete: bool
    """False if steps were left out to stay within ``STEPS_MAX``."""


class Downstream(NamedTuple):
    """The downstream runs that gave up waiting."""

    runs: list[tuple[Run, Job]]
    """In breadth-first order, from the upstream run."""
    has_more: bool
    """True if the search stopped at a limit, so there may be more runs."""


def key_of(need: Need) -> StepKey:
    """Return the key of a step."""
    return need.job, need.slot_us


async def graph_of(store: Store, job: Job, key: RunKey) -> Graph:
    """Return the graph of a run's slot, its downstream slots, and everything upstream of them.

    If several slots of a downstream job need the same slot, the graph has only the first.
    """
    if not is_of_slot(key):
        return Graph({}, is_complete=True)
    slots = await with_downstream_slots(store, InPlace(), job, key.slot_us)
    if len(slots) == 1 and job.definition.needs is None:
        return Graph({}, is_complete=True)
    steps: dict[StepKey, Step] = {}
    # Reserve half of the steps for upstream slots. Each iteration goes one level further upstream.
    level = await read_slots(store, slots[: STEPS_MAX // 2])
    is_complete = len(slots) == len(level)
    while True:
        unseen = {key_of(need): need for need in level if key_of(need) not in steps}
        if not unseen:
            return Graph(steps, is_complete)
        steps_left = STEPS_MAX - len(steps)
        if len(unseen) > steps_left:
            is_complete = False
        level = await _add_steps(store, steps, list(unseen.values())[:steps_left])


async def with_downstream_slots(
    store: NeedsStore, offload: Offload, job: Job, slot_us: int
) -> list[tuple[Job, int]]:
    """Return a slot, and the first slot of each job directly or indirectly downstream of it."""
    slots = [(job, slot_us)]
    seen_ids = {job.id}
    for upstream_job, upstream_us in slots:  # breadth-first: the loop appends to the list
        if len(slots) > STEPS_MAX:
            break
        dependents = await needing(store, upstream_job, STEPS_MAX)
        unseen = [other for other in dependents if other.enabled and other.id not in seen_ids]
        if not unseen:
            continue
        for dependent, at_us in await offload.run(_first_slots, upstream_job, upstream_us, unseen):
            seen_ids.add(dependent.id)
            if at_us > dependent.created_us:  # or the job didn't exist at that slot
                slots.append((dependent, at_us))
    return slots


def _first_slots(job: Job, slot_us: int, dependents: list[Job]) -> list[tuple[Job, int]]:
    """Return the dependents whose next slot needs this slot of a job, and not a later one."""
    following_us = next_slot_us(job, slot_us) or FOREVER_US
    firsts = {other.id: (other, next_slot_us(other, slot_us - 1)) for other in dependents}
    return [(other, at_us) for other, at_us in firsts.values() if at_us and at_us < following_us]


async def _add_steps(store: Store, steps: dict[StepKey, Step], level: list[Need]) -> list[Need]:
    """Add a step for each slot of ``level`` to ``steps``; return the next level upstream."""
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
    to_visit = deque([(job, key.slot_us)] if is_of_slot(key) else [])
    seen = {(job.id, key.slot_us)}
    while to_visit and len(given_up) <= RETRIES_MAX and len(seen) <= SEARCHED_MAX:
        upstream_job, slot_us = to_visit.popleft()
        for dependent in await needing(store, upstream_job, SEARCHED_MAX):
            if len(given_up) > RETRIES_MAX:
                break
            for run in await dependent_runs(store, upstream_job, slot_us, dependent):
                # A run that `job run-instead` has moved has another time than its slot.
                original = await work_key(store, run)
                if (dependent.id, original.slot_us) not in seen:
                    seen.add((dependent.id, original.slot_us))
                    to_visit.append((dependent, original.slot_us))
                    # A quarantined job starts no runs, so a retry would only wait.
                    if has_given_up(run) and not dependent.quarantined:
                        given_up.append((run, dependent))
    has_more = bool(to_visit) or len(given_up) > RETRIES_MAX
    return Downstream(given_up[:RETRIES_MAX], has_more)


async def waits_text(store: Store, job: Job, run: Run, now_us: int) -> Text:
    """Return what a run waits for, with times in its job's zone, or "" if the wait is over."""
    needs = await needs_of(store, job, run.key)
    if not must_wait(needs):
        return ""
    unmet = [need for need in needs if need.state != "succeeded"]
    # Prefer to name an upstream job that a person must fix over one that is still in progress.
    first = min(unmet, key=lambda need: need.state in IN_PROGRESS)
    others = f" (and for {len(unmet) - 1} more)" if len(unmet) > 1 else ""
    local = partial(_local_time, zone_of(job.definition.timezone) or UTC, now_us)
    # A run that was moved to a later time doesn't start before it, even if its needs are met.
    if is_replacement(run.key) and run.key.slot_us > now_us:
        others += f", and starts at {local(run.key.slot_us)} at the earliest"
    end = f"the wait ends at {local(run.due_us)}"
    if await has_open_end(store, job, needs):
        end = "each slot counts, so it keeps waiting while that work is under way"
    return Message(t"waits for {first.text(local)}{others}; {end}")


def _local_time(zone: tzinfo, now_us: int, at_us: int) -> str:
    """Return a time such as ``02:00 CET``, with its date unless that is today."""
    moment = datetime.fromtimestamp(at_us // US, zone)
    today = datetime.fromtimestamp(now_us // US, zone).date()
    day = "" if moment.date() == today else f"{moment:%Y-%m-%d} "
    seconds = f":{moment:%S}" if moment.second else ""
    return f"{day}{moment:%H:%M}{seconds} {moment:%Z}"


async def run_needs(services: Services, actor: Actor, job: Job, run: Run) -> list[Need]:
    """Return the slots directly upstream of a run, with their states."""
    require_on(actor, "read", job)
    return await needs_of(services.store, job, run.key)


async def run_graph(services: Services, actor: Actor, job: Job, run: Run) -> Graph:
    """Return the graph of a run's upstream and downstream slots."""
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
