"""Implements ``everbell backfill``: runs a job, or its pipeline, for a range of past slots.

The range is that of the named job. Other jobs get the slots that those slots need (*upstream*), or
that need those (*downstream*). This only chooses slots and queues them, needed jobs first. Their
``needs`` then keep the order. ``backfill`` chooses the slots of one job, and ``backfill_passes``
those that run again.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.pipelines.needed import needing, read_needs
from everbell.domain.errors import LimitError
from everbell.domain.job import Job
from everbell.domain.jobs.definition import needed_names
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.pipelines.chain import followers
from everbell.domain.pipelines.needs import IN_PROGRESS, MET
from everbell.domain.pipelines.order import needed_first
from everbell.domain.run import BackfillPass, RunKey
from everbell.domain.work.results import does_work
from everbell.ports.observer import Change
from everbell.usecases.context import Actor, Services
from everbell.usecases.work import backfill, backfill_passes
from everbell.usecases.work.backfill import BackfillRequest, Choice, Filled

JOBS_MAX = 100
_UNDER_WAY_OR_DONE = MET | IN_PROGRESS


class _Step(NamedTuple):
    """A job, and the range of its slots. Both ends are included."""

    job: Job
    from_us: int
    to_us: int


async def run(services: Services, actor: Actor, job: Job, request: BackfillRequest) -> list[Filled]:
    """Backfill a job and what the request includes; return a result for each, needed jobs first.

    Nothing is queued if any job refuses. Raises ForbiddenError, and as ``backfill.choose``.
    """
    actor.require("run")
    backfill.check_range(services, request)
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
    new_pass = BackfillPass(job.id, services.clock.now_us(), request.reason, request.repeats)
    of_pass = await backfill_passes.continued(services, new_pass, rows_of_steps)

    choices: list[Choice] = []
    chosen: set[RunKey] = set()
    for step, its_request, rows in zip(steps, requests, rows_of_steps, strict=True):
        repeated_us = await backfill_passes.repeated_us(services, step.job, rows, of_pass, chosen)
        choice = await backfill.choose(services, step.job, its_request, rows, repeated_us)
        if choice.more and request.include:
            # If each job were cut at its own count, a step could run without the one before it.
            total = len(choice.slots) + choice.more
            message = f"`{step.job.name}` would have {total:,} runs, more than {request.most:,}"
            raise LimitError(message, hint="use a shorter range, or raise the maximum")
        await _warn_of_unmet_needs(services, choice, [one.job.id for one in choices])
        if repeated_us.intersection(choice.slots_us):
            _warn_of_followers(services, step.job)
        chosen.update(RunKey(slot_us, step.job.id) for slot_us in choice.slots_us)
        choices.append(choice)

    results = [
        await backfill.start(services, actor, choice, of_pass, dry_run=request.dry_run)
        for choice in choices
    ]
    if not request.dry_run:
        services.signals.changed(Change())
    return results


async def _warn_of_unmet_needs(
    services: Services, choice: Choice, included_ids: Collection[int]
) -> None:
    job = choice.job
    runs = [(job, RunKey(slot_us, job.id)) for slot_us in choice.slots_us]
    unmet_names = {
        need.job
        for needs in await read_needs(services.store, runs)
        for need in needs
        if need.state not in _UNDER_WAY_OR_DONE and need.job_id not in included_ids
    }
    for name in sorted(unmet_names):
        services.warn(
            f"runs of `{job.name}` will wait for `{name}`, which isn't done for all of these times;"
            " to backfill the jobs that it needs too, include `upstream`"
        )


def _warn_of_followers(services: Services, job: Job) -> None:
    for link in followers(job.definition, "succeeded"):
        services.warn(
            f"each repeat of `{job.name}` also starts `{link.job}` again, which is chained to it"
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
                if known is None and (why := _why_left_out(step.job, request)):
                    left_out[step.job.name] = why
                elif (wider := _joined(known or step, step)) != known:
                    steps[step.job.id] = wider
                    unvisited.append(wider)
            if len(steps) > JOBS_MAX:
                raise LimitError(f"the pipeline has more than {JOBS_MAX} jobs", hint="include less")
    for name, why in sorted(left_out.items()):
        services.warn(f"`{name}` is left out, because {why}")
    return [steps[job.id] for job in needed_first([step.job for step in steps.values()])]


def _why_left_out(job: Job, request: BackfillRequest) -> str:
    """Return why a job that the request doesn't name isn't run; "" = it is."""
    if not job.enabled:
        return "it is disabled"
    if not does_work(job.definition):
        return "it runs elsewhere, or only sends messages"
    if request.repeats and job.definition.delivery == "at_most_once":
        return "it runs at most once; to repeat its runs, backfill that job itself"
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
