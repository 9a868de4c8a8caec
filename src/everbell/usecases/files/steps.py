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
    Job,
    Record,
    compile_schedule,
    needed_names,
)
from everbell.domain.jobs.changes import FieldChange
from everbell.domain.jobs.edits import restarted
from everbell.domain.jobs.gap_warning import with_gap_code
from everbell.domain.jobs.partial import SeenJob, ShortJob
from everbell.domain.records import Project
from everbell.domain.schedule import Schedule
from everbell.domain.schedule.diff import PLAN_MAX, SLOTS_MAX, Load, Moves, loads, moves
from everbell.domain.schedule.edit_gap import EditGap
from everbell.domain.times import DAY_US
from everbell.shapes.job import Draft
from everbell.usecases.context import Services
from everbell.usecases.jobs.change_account import preview

LOAD_JOBS_MAX = 5_000
"""If the projects have more jobs than this, the load counts only the jobs of the file."""
What = Literal["add", "change", "remove"]


class Step(Record, frozen=True):
    """A change of one job. ``uuid`` is for a new job.

    ``job`` is the stored one, as the actor sees it. For a removal, it may be shortened instead.
    ``notes``: the warnings about what the change does to the job's slots, URL and user.
    If there is an ``edit_gap``, the last one is about it.
    """

    what: What
    project: Project
    name: str
    draft: Draft | None = None
    job: SeenJob | ShortJob | None = None
    uuid: str = ""
    fields: tuple[FieldChange, ...] = ()
    moves: Moves | None = None
    next_us: int | None = None
    notes: tuple[str, ...] = ()
    edit_gap: EditGap | None = None


def coded_notes(step: Step) -> list[str]:
    """Return the notes of a step with their codes, for a response of the API."""
    notes = list(step.notes)
    if step.edit_gap is not None:
        notes[-1] = with_gap_code(notes[-1], step.edit_gap)
    return notes


def in_order(steps: Sequence[Step]) -> list[Step]:
    """Return new, changed and removed jobs. A job moves its slots after those that it needs."""
    changes = [step for step in steps if step.what == "change"]
    needs = {}
    for step in changes:
        if step.draft is not None and step.draft.definition.needs:
            names = needed_names(step.draft.definition)
            needs[step.project.id, step.name] = [(step.project.id, name) for name in names]
    needed_first = TopologicalSorter(needs).static_order()
    places = {key: place for place, key in enumerate(needed_first, 1)}
    changes.sort(key=lambda step: places.get((step.project.id, step.name), 0))
    additions = [step for step in steps if step.what == "add"]
    removals = [step for step in steps if step.what == "remove"]
    return [*additions, *changes, *removals]


async def with_pins(services: Services, step: Step) -> Step:
    """Return a step with the pins and the warnings that storing it will give its job."""
    job = step.job
    draft = step.draft
    if job is None or draft is None:
        return step
    account = await preview(services, job, draft.definition, enabled=draft.enabled)
    pins = account.job.definition.pins
    first_day = account.job.definition.first_day
    definition = msgspec.structs.replace(draft.definition, pins=pins, first_day=first_day)
    return msgspec.structs.replace(
        step,
        draft=msgspec.structs.replace(draft, definition=definition),
        notes=account.warnings,
        edit_gap=account.edit_gap,
    )


def with_run_times(
    steps: Sequence[Step], around: Sequence[Job], now_us: int, days: int
) -> tuple[tuple[Step, ...], Load, Load]:
    """Return the steps with their changed run times, and the load before and after."""
    until_us = now_us + days * DAY_US
    pairs = [(_old(step.job), _new(step, now_us)) for step in steps]
    slots_max = min(SLOTS_MAX, PLAN_MAX // max(len(steps), 1))
    timed_steps = []
    for step, (old, new) in zip(steps, pairs, strict=True):
        moved = _moves(step, (old, new), now_us, until_us, slots_max)
        next_us = None if new is None else new.next_us(now_us)
        timed_steps.append(msgspec.structs.replace(step, moves=moved, next_us=next_us))
    unchanged = []
    if len(around) < LOAD_JOBS_MAX:
        changed_ids = {step.job.id for step in steps if step.job is not None}
        schedules = (_old(job) for job in around if job.id not in changed_ids)
        unchanged = [schedule for schedule in schedules if schedule is not None]
    before = unchanged + [old for old, _ in pairs if old is not None]
    after = unchanged + [new for _, new in pairs if new is not None]
    load_before, load_after = loads(before, after, now_us, until_us)
    return tuple(timed_steps), load_before, load_after


def _moves(
    step: Step,
    pair: tuple[Schedule | None, Schedule | None],
    now_us: int,
    until_us: int,
    slots_max: int,
) -> Moves | None:
    old, new = pair
    if old is None and new is None:
        return None
    check_budget(f"job {step.name!r:.80}")
    moved = moves(old, new, now_us, until_us, step.edit_gap, most=slots_max)
    return moved if moved.gone or moved.new or moved.edit_gap else None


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
