"""Implements ``everbell backfill``: runs a job, or its pipeline, for a range of past slots.

The range is that of the named job. Other jobs get the slots that those slots need (*upstream*), or
that need those (*downstream*). This only chooses slots, and queues them all in one transaction.
Their ``needs`` then keep the order. ``backfill`` chooses the slots of one job, and
``backfill_passes`` those that run again.
"""

import dataclasses
from collections.abc import Mapping, Sequence
from functools import cache
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.pipelines.needed import needing, read_needs
from everbell.core.work.queueing import queue_work
from everbell.core.work.runs import read_works_by_key
from everbell.domain.amounts import count
from everbell.domain.errors import ConflictError, LimitError
from everbell.domain.hint_codes import not_on_pages, with_hint
from everbell.domain.job import Job
from everbell.domain.jobs.definition import needed_names
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.messages import Do
from everbell.domain.pipelines.chain import followers
from everbell.domain.pipelines.needs import IN_PROGRESS, MET, Need, must_wait
from everbell.domain.pipelines.order import needed_first
from everbell.domain.run import BackfillPass, NewRun, Run, RunKey
from everbell.domain.work.results import does_work, is_work_done
from everbell.ports.observer import Change
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services
from everbell.usecases.holds import held_by
from everbell.usecases.jobs.next_version import TRIES
from everbell.usecases.runs.repeats import after_storing
from everbell.usecases.runs.runs import waiting_for_needs
from everbell.usecases.work import backfill, backfill_checks, backfill_passes
from everbell.usecases.work.backfill import BackfillRequest, Filled

JOBS_MAX = 100
_UNDER_WAY_OR_DONE = MET | IN_PROGRESS


class _Step(NamedTuple):
    """A job, and the range of its slots. Both ends are included."""

    job: Job
    from_us: int
    to_us: int


class _Plan(NamedTuple):
    """What a request is going to queue: the choice for each job, and the runs of all jobs."""

    of_pass: BackfillPass
    choices: list[Filled]
    runs: Sequence[NewRun]


async def run(services: Services, actor: Actor, job: Job, request: BackfillRequest) -> list[Filled]:
    """Backfill a job and what the request includes; return a result for each, needed jobs first.

    The runs of all jobs are queued, or none. Raises ForbiddenError, ConflictError if the job has no
    slot in the range, and as ``backfill.choose``.
    """
    actor.require("run")
    backfill.check_range(services, request)
    # If a job changes before the runs are stored, we choose again. That repeats no warning.
    services = dataclasses.replace(services, warn=cache(services.warn))
    store = audited_store(
        services, actor, "job.backfill", job, target=job.id, project_id=job.project_id, after=job
    )
    for _ in range(TRIES):
        plan = await _plan(services, job, request)
        if request.dry_run:
            return plan.choices

        queued = await queue_work(store, plan.runs, repeats=request.repeats)
        if queued or not await _has_changed(services, plan):
            services.signals.changed(Change())
            with after_storing():
                return await _results(services, plan, queued)
        job = await services.store.get_job(job.id)
    raise ConflictError(f"the jobs of `{job.name}`'s backfill keep changing", hint="try again")


async def _plan(services: Services, job: Job, request: BackfillRequest) -> _Plan:
    """Choose the runs of all jobs, and warn of what they lead to. Stores nothing."""
    if kind_of(job.definition.action).runs_elsewhere:
        services.warn(
            f"`{job.name}` runs elsewhere, so this starts nothing: each run waits for a ping, and"
            " fails without one"
        )
    steps = await _steps(services, _Step(job, request.from_us, request.to_us), request)
    requests = [replace(request, from_us=step.from_us, to_us=step.to_us) for step in steps]
    rows_of_steps = [
        await backfill.read_rows(services, step.job, its_request)
        for step, its_request in zip(steps, requests, strict=True)
    ]
    now_us = services.clock.now_us()
    new_pass = BackfillPass(job.id, now_us, request.reason, request.repeats)
    of_pass = await backfill_passes.continued(services, new_pass, rows_of_steps)

    choices: dict[int, Filled] = {}
    chosen: set[RunKey] = set()
    runs: list[NewRun] = []
    for step, its_request, rows in zip(steps, requests, rows_of_steps, strict=True):
        repeated_us = await backfill_passes.repeated_us(services, step.job, rows, of_pass, chosen)
        choice = await backfill.choose(services, step.job, its_request, rows, repeated_us)
        if step.job.id == job.id and not choice.has_slots:
            raise backfill_checks.no_slot_error(job, request.from_us, request.to_us)
        if choice.more and request.include:
            # If each job were cut at its own count, a step could run without the one before it.
            total = len(choice.slots) + choice.more
            message = f"`{step.job.name}` would have {total:,} runs, more than {request.most:,}"
            raise LimitError(message, hint="use a shorter range, or raise the maximum")

        slots = [(step.job, RunKey(slot_us, step.job.id)) for slot_us in choice.slots_us]
        needs_of_slots = await read_needs(services.store, slots)
        _check_needs(services, step, needs_of_slots, choices)
        if repeated_us.intersection(choice.slots_us):
            await _warn_of_followers(services, step.job)

        due_runs = [backfill.new_run(step.job, slot, of_pass, now_us) for slot in choice.slots]
        runs += _with_waits(step.job, due_runs, needs_of_slots, choices)
        chosen.update(key for _, key in slots)
        choices[step.job.id] = choice

    await _warn_of_holds(services, [choice.job for choice in choices.values() if choice.slots])
    return _Plan(of_pass, list(choices.values()), runs)


def _with_waits(
    job: Job,
    runs: Sequence[NewRun],
    needs_of_runs: Sequence[Sequence[Need]],
    earlier: Mapping[int, Filled],
) -> list[NewRun]:
    """Make runs wait for their unmet needs, and for the slots that the ``earlier`` steps run.

    Those aren't stored yet, so a need still shows the result that they are going to replace.
    """
    needed_ids = {need.job_id for needs in needs_of_runs for need in needs}
    chosen_us = {job_id: set(earlier[job_id].slots_us) for job_id in needed_ids & earlier.keys()}
    schedules = {job_id: readable_schedule(earlier[job_id].job) for job_id in chosen_us}

    def is_chosen(need: Need, slot_us: int) -> bool:
        schedule = schedules.get(need.job_id)
        if schedule is None:
            return False
        # The need may name a later slot, which ran in place of a missed one. Once the missed slot
        # is queued, it counts again.
        _, jitter_us = schedule.core()
        scheduled_us = schedule.previous_us(slot_us + jitter_us + 1)
        return not chosen_us[need.job_id].isdisjoint((need.slot_us, scheduled_us))

    with_waits = []
    for new, needs in zip(runs, needs_of_runs, strict=True):
        waits = must_wait(needs) or any(is_chosen(need, new.key.slot_us) for need in needs)
        with_waits.append(waiting_for_needs(job, new) if waits else new)
    return with_waits


async def _has_changed(services: Services, plan: _Plan) -> bool:
    """Return whether a job with chosen slots was edited, deleted or planned by a node since."""
    chosen = [choice.job for choice in plan.choices if choice.slots]
    current = await services.store.get_jobs([job.id for job in chosen]) if chosen else []
    before = {job.id: (job.version, job.next_slot_us) for job in chosen}
    return before != {job.id: (job.version, job.next_slot_us) for job in current}


async def _results(services: Services, plan: _Plan, queued: int) -> list[Filled]:
    """Read the ``queued`` runs. A slot that another request got to first is done or waiting."""
    store = services.store
    keys = [new.key for new in plan.runs] if queued else []
    if 0 < queued < len(plan.runs):
        passes = await store.read_passes(keys)
        keys = [key for key in keys if passes.get(key) == plan.of_pass]
    stored = await store.get_runs(keys) if keys else {}
    run_by_slot = {RunKey(key.slot_us, key.job_id): run for key, run in stored.items()}

    slots = {RunKey(new.key.slot_us, new.key.job_id) for new in plan.runs}
    taken = list(slots - run_by_slot.keys())
    works = await read_works_by_key(store, taken) if taken else {}
    if taken:
        services.warn(f"another request or a node got to {count(len(taken), 'slot')} first")
    done = {slot for slot, work in works.items() if is_work_done(work.runs)}
    return [_result(choice, run_by_slot, done) for choice in plan.choices]


def _result(choice: Filled, run_by_slot: Mapping[RunKey, Run], done: set[RunKey]) -> Filled:
    slots = []
    done_count = choice.done
    waiting_count = choice.waiting
    for slot in choice.slots:
        key = RunKey(slot.slot_us, choice.job.id)
        if key in run_by_slot:
            slots.append(replace(slot, run=run_by_slot[key]))
        elif key in done:
            done_count += 1
        else:
            waiting_count += 1
    return replace(choice, slots=tuple(slots), done=done_count, waiting=waiting_count, started=True)


def _check_needs(
    services: Services,
    step: _Step,
    needs_of_slots: Sequence[Sequence[Need]],
    earlier: Mapping[int, Filled],
) -> None:
    """Warn of unmet needs that aren't included. Raises ConflictError for one without a slot."""
    unmet = {
        need.job: need.job_id
        for needs in needs_of_slots
        for need in needs
        if need.state not in _UNDER_WAY_OR_DONE
    }
    for name, job_id in sorted(unmet.items()):
        included = earlier.get(job_id)
        if included is None:
            services.warn(
                f"runs of `{step.job.name}` will wait for `{name}`, which isn't done for all of"
                " these times; to backfill the jobs that it needs too, include `upstream`"
            )
        elif not included.has_slots:
            raise backfill_checks.no_slot_error(included.job, step.from_us, step.to_us)


async def _warn_of_followers(services: Services, job: Job) -> None:
    names = [(job.project_id, link.job) for link in followers(job.definition, "succeeded")]
    for follower in await services.store.named_jobs(names) if names else ():
        # Such a follower doesn't start again for work for which it has already started.
        is_repeated = follower.definition.delivery != "at_most_once"
        if is_repeated and not follower.copy_of:
            services.warn(
                f"each repeat of `{job.name}` also starts `{follower.name}` again, which is chained"
                " to it"
            )


async def _warn_of_holds(services: Services, jobs: Sequence[Job]) -> None:
    holds = await services.store.list_holds() if jobs else []
    names_by_hold: dict[int, list[str]] = {}
    for job in jobs:
        if hold := held_by(job, holds):
            names_by_hold.setdefault(hold.id, []).append(f"`{job.name}`")
    for hold_id, names in names_by_hold.items():
        statement = f"hold {hold_id} pauses {', '.join(names)}, so these runs wait until it ends"
        services.warn(
            with_hint(statement, not_on_pages(t"`{Do(f'hold release {hold_id}')}` ends it"))
        )


async def _steps(services: Services, first: _Step, request: BackfillRequest) -> list[_Step]:
    """Return the jobs of a request, each after those that it needs."""
    steps = {first.job.id: first}
    left_out: dict[str, str] = {}
    # The jobs that `downstream` adds may need further ones, so search upstream again.
    for direction in ("upstream", "downstream", "upstream"):
        find_neighbours = _needed_steps if direction == "upstream" else _needing_steps
        unvisited = list(steps.values()) if direction in request.include else []
        while unvisited:
            for step in await find_neighbours(services, unvisited.pop()):
                known = steps.get(step.job.id)
                if known is None and (why := _why_left_out(step.job)):
                    left_out[step.job.name] = why
                elif (wider := _joined(known or step, step)) != known:
                    steps[step.job.id] = wider
                    unvisited.append(wider)
            if len(steps) > JOBS_MAX:
                raise LimitError(f"the pipeline has more than {JOBS_MAX} jobs", hint="include less")
    for name, why in sorted(left_out.items()):
        services.warn(f"`{name}` is left out, because {why}")
    return [steps[job.id] for job in needed_first([step.job for step in steps.values()])]


def _why_left_out(job: Job) -> str:
    """Return why a job that the request doesn't name isn't run; "" = it is."""
    if not job.enabled:
        return "it is disabled"
    if not does_work(job.definition):
        return "it runs elsewhere, or only sends messages"
    if job.definition.delivery == "at_most_once":
        return "it runs at most once; to run it anyway, backfill that job itself"
    return ""


def _joined(step: _Step, other: _Step) -> _Step:
    return _Step(step.job, min(step.from_us, other.from_us), max(step.to_us, other.to_us))


class _Slots(NamedTuple):
    """The ends of a step's slots, the slot after them, and the delay that all of them include."""

    first_us: int
    last_us: int
    next_us: int | None
    jitter_us: int


def _slots_of(step: _Step) -> _Slots | None:
    schedule = readable_schedule(step.job)
    if schedule is None:
        return None
    first_us = schedule.next_us(step.from_us - 1)
    last_us = schedule.previous_us(step.to_us + 1)
    if first_us is None or last_us is None or first_us > last_us:
        return None
    _, jitter_us = schedule.core()
    return _Slots(first_us, last_us, schedule.next_us(last_us), jitter_us)


async def _needing_steps(services: Services, step: _Step) -> Sequence[_Step]:
    """Return the slots that need those of a step."""
    slots = _slots_of(step)
    if slots is None:
        return []
    # A needed slot counts from its written time, without its jitter, until the next one does.
    to_us = services.clock.now_us()
    if slots.next_us is not None:
        to_us = min(to_us, slots.next_us - slots.jitter_us - 1)
    others = await needing(services.store, step.job, JOBS_MAX + 1)
    return [_Step(other, slots.first_us - slots.jitter_us, to_us) for other in others]


async def _needed_steps(services: Services, step: _Step) -> Sequence[_Step]:
    """Return the slots that those of a step need."""
    slots = _slots_of(step)
    names = [(step.job.project_id, name) for name in needed_names(step.job.definition)]
    if slots is None or not names:
        return []
    steps = []
    for other in await services.store.named_jobs(names):
        # A job that runs on each machine has no schedule here, but its copies have.
        if schedule := readable_schedule(other):
            _, jitter_us = schedule.core()
            from_us = schedule.previous_us(slots.first_us + jitter_us + 1) or slots.first_us
            to_us = min(services.clock.now_us(), slots.last_us + jitter_us)
            steps.append(_Step(other, from_us, to_us))
    return steps
