"""The steps that apply a file: their order, and what each does to the run times of its job."""

from __future__ import annotations

from collections.abc import Sequence
from graphlib import TopologicalSorter
from typing import Literal

import msgspec

from everbell.domain.budget import check_budget
from everbell.domain.errors import (
    ScheduleError,
)
from everbell.domain.job import (
    US,
    Job,
    Record,
    compile_schedule,
    needed_names,
)
from everbell.domain.jobs.changes import FieldChange
from everbell.domain.jobs.edits import change_notes, restarted
from everbell.domain.records import Project
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.diff import PLAN_MAX, SLOTS_MAX, Load, Moves, loads, moves
from everbell.shapes.job import Draft
from everbell.usecases.context import Services
from everbell.usecases.jobs import replanning

DAY_US = 86_400 * US
LOAD_JOBS_MAX = 5_000
"""If the projects have more jobs than this, the load counts only the jobs of the file."""
What = Literal["add", "change", "remove"]


class Step(Record, frozen=True):
    """A change of one job: ``job`` is the stored one, ``uuid`` is for a new one.

    ``notes``: the warnings about what the change does to the job's slots, URL and user.
    """

    what: What
    project: Project
    name: str
    draft: Draft | None = None
    job: Job | None = None
    uuid: str = ""
    fields: tuple[FieldChange, ...] = ()
    moves: Moves | None = None
    next_us: int | None = None
    notes: tuple[str, ...] = ()


def in_order(steps: Sequence[Step]) -> list[Step]:
    """Return new, changed and removed jobs. A job moves its slots after those that it needs."""
    needs = {
        (it.project.id, it.name): [
            (it.project.id, name) for name in needed_names(it.draft.definition)
        ]
        for it in steps
        if it.what == "change" and it.draft is not None and it.draft.definition.needs
    }
    place = {key: at for at, key in enumerate(TopologicalSorter(needs).static_order(), 1)}
    kinds = ("add", "change", "remove")
    return sorted(
        steps,
        key=lambda it: (
            kinds.index(it.what),
            it.what == "change" and place.get((it.project.id, it.name), 0),
        ),
    )


async def with_pins(services: Services, step: Step) -> Step:
    """Return a step with the pins and the warnings that storing it will give its job."""
    job = step.job
    draft = step.draft
    if job is None or draft is None:
        return step
    new, _, notes = await replanning.preview(services, job, draft.definition, enabled=draft.enabled)
    pins = new.definition.pins
    first_day = new.definition.first_day
    definition = msgspec.structs.replace(draft.definition, pins=pins, first_day=first_day)
    return msgspec.structs.replace(
        step,
        draft=msgspec.structs.replace(draft, definition=definition),
        notes=(*change_notes(job.definition, definition), *notes),
    )


def with_run_times(
    steps: Sequence[Step], around: Sequence[Job], now_us: int, days: int
) -> tuple[tuple[Step, ...], Load, Load]:
    """Return the steps with their changed run times, and the load before and after."""
    until_us = now_us + days * DAY_US
    pairs = [(_old(step.job), _new(step, now_us)) for step in steps]
    most = min(SLOTS_MAX, PLAN_MAX // max(len(steps), 1))
    timed = tuple(
        msgspec.structs.replace(
            step,
            moves=_moves(step, pair, now_us, until_us, most),
            next_us=None if pair[1] is None else pair[1].next_us(now_us),
        )
        for step, pair in zip(steps, pairs, strict=True)
    )
    planned = {step.job.id for step in steps if step.job is not None}
    rest = [job for job in around if job.id not in planned] if len(around) < LOAD_JOBS_MAX else []
    same = [schedule for job in rest if (schedule := _old(job)) is not None]
    olds = [old for old, _ in pairs if old is not None]
    news = [new for _, new in pairs if new is not None]
    return timed, *loads([*same, *olds], [*same, *news], now_us, until_us)


def _moves(
    step: Step,
    pair: tuple[Schedule | None, Schedule | None],
    now_us: int,
    until_us: int,
    most: int,
) -> Moves | None:
    old, new = pair
    if old is None and new is None:
        return None
    check_budget(f"job {step.name!r:.80}")
    since_us = None if step.job is None else step.job.created_us
    found = moves(old, new, now_us, until_us, since_us, most=most)
    return found if found.gone or found.new or found.edit_gap else None


def _old(job: Job | None) -> Schedule | None:
    if job is None or not job.enabled or job.quarantined:
        return None
    try:
        return compile_schedule(job.definition, job.uuid, job.created_us)
    except ScheduleError:
        return None


def _new(step: Step, now_us: int) -> Schedule | None:
    draft = step.draft
    job = step.job
    if draft is None or not draft.enabled:
        return None
    if job is None:
        return compile_schedule(draft.definition, step.uuid, now_us)
    definition = restarted(job, draft.definition, now_us)
    return compile_schedule(definition, job.uuid, job.created_us)
