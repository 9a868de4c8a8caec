"""Finds the slot that a person means by "the next run", and the slots that people have skipped."""

from collections.abc import Mapping
from typing import NamedTuple

from everbell.domain.errors import ConflictError, FieldProblem, ScheduleError, ValidationError
from everbell.domain.hint_codes import HintCode, coded_hint
from everbell.domain.job import Job
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.messages import Do, Message, Text
from everbell.domain.run import Run
from everbell.domain.runs.keys import is_replacement, slot_in_key
from everbell.domain.runs.states import FINAL
from everbell.domain.schedule import Schedule
from everbell.ports.store import RunFilter
from everbell.usecases.context import Actor, Services, require_on

AHEAD_MAX = 1_000
"""How many runs of a job can be skipped in advance."""


class PlannedRun(NamedTuple):
    """A slot that hasn't run yet."""

    slot_us: int
    is_skipped: bool = False
    """Whether a person has skipped or moved it."""
    moved: Run | None = None
    """The queued run that replaces it."""

    @property
    def start_us(self) -> int:
        """The time that people know it by."""
        return self.slot_us if self.moved is None else self.moved.key.slot_us


class SlotsAhead(NamedTuple):
    """What is stored about a job's coming slots."""

    now_us: int
    rows: Mapping[int, Run]
    """By slot, those that a person has skipped or a node has decided."""
    moved: Mapping[int, Run]
    """The queued replacements by their slots, which may have passed."""

    @property
    def skipped(self) -> dict[int, PlannedRun]:
        """The slots that people have skipped or moved, in order."""
        # Any other row means that a node has decided the slot, even if it was skipped for overlap.
        ahead_us = {slot_us for slot_us, row in self.rows.items() if row.skip_note is not None}
        return {
            slot_us: PlannedRun(slot_us, is_skipped=True, moved=self.moved.get(slot_us))
            for slot_us in sorted(ahead_us | self.moved.keys())
        }


async def read(services: Services, job: Job) -> SlotsAhead:
    """Return a job's coming slots that have a row. Raises StoreError."""
    store = services.store
    now_us = services.clock.now_us()
    ahead = RunFilter(job_id=job.id, from_us=now_us + 1, triggers=("schedule", "catch_up"))
    rows = {run.key.slot_us: run for run in await store.list_runs(ahead, AHEAD_MAX)}
    requested = RunFilter(job_id=job.id, states=("queued",), triggers=("manual",), future=False)
    moved = {
        slot_us: run
        for run in await store.list_runs(requested, AHEAD_MAX)
        if is_replacement(run.key) and (slot_us := slot_in_key(run.key)) is not None
    }
    return SlotsAhead(now_us, rows, moved)


async def skipped(services: Services, actor: Actor, job: Job) -> list[PlannedRun]:
    """Return the coming runs that people have skipped or moved. Raises ForbiddenError."""
    require_on(actor, "read", job)
    return list((await read(services, job)).skipped.values())


async def find(services: Services, actor: Actor, job: Job, slot_us: int | None) -> PlannedRun:
    """Return the run that a skip would act on. Raises ForbiddenError, and as ``choose``."""
    require_on(actor, "read", job)
    return await services.offload.run(choose, job, await read(services, job), slot_us)


def choose(job: Job, ahead: SlotsAhead, slot_us: int | None) -> PlannedRun:
    """Return the run of a slot or, with None, the run that starts next, even if it was moved.

    Raises ValidationError if that isn't a slot, and ConflictError if it is too late to change it.
    """
    skipped_runs = ahead.skipped
    if slot_us is None:
        return _next_run(job, ahead)
    if slot_us in skipped_runs:
        return skipped_runs[slot_us]
    if planned_schedule(job).next_us(slot_us - 1) != slot_us:
        hint = coded_hint(
            HintCode.NONE_ON_PAGES, f"GET /jobs/{job.id}/next lists the planned times"
        )
        problem = FieldProblem("/slot", "is not a planned time of the job", hint=hint)
        raise ValidationError.of(problem)
    if slot_us <= ahead.now_us:
        problem = FieldProblem("/slot", "has passed")
        message = "the time of this run has passed, so it is too late to skip or move it"
        raise ValidationError(message, problems=(problem,))
    return _undecided(ahead, slot_us)


def _next_run(job: Job, ahead: SlotsAhead) -> PlannedRun:
    runs = [run for run in ahead.skipped.values() if run.moved and run.start_us > ahead.now_us]
    first_moved = min(runs, key=lambda run: run.start_us, default=None)
    if first_moved is not None and job.next_slot_us is None:
        return first_moved
    schedule = planned_schedule(job)
    slot_us = schedule.next_us(ahead.now_us)
    while slot_us is not None and slot_us in ahead.rows and ahead.rows[slot_us].state == "skipped":
        slot_us = schedule.next_us(slot_us)
    if first_moved is not None and (slot_us is None or first_moved.start_us <= slot_us):
        return first_moved
    if slot_us is None:
        raise ConflictError(f"job {job.id} has no planned run; nothing to skip")
    return _undecided(ahead, slot_us)


def _undecided(ahead: SlotsAhead, slot_us: int) -> PlannedRun:
    if row := ahead.rows.get(slot_us):
        raise too_late(row)
    return PlannedRun(slot_us)


def too_late(run: Run) -> ConflictError:
    """Return the error for a slot whose run, or whose replacement, a node has already taken."""
    hint: Text = ""
    if run.state not in FINAL:
        text = Message(t"cancel it with `{Do(f'run cancel {run.id}')}`")
        hint = coded_hint(HintCode.CANCEL_RUN, text, run.id)
    return ConflictError(f"it is too late to change this run: {run.id} is {run.state}", hint=hint)


def planned_schedule(job: Job) -> Schedule:
    """Return the schedule of a job that has a next slot. Raises ConflictError for any other."""
    reason = ""
    if not job.enabled:
        reason = "is disabled"
    elif job.quarantined:
        reason = f"is quarantined: {job.quarantined}"
    try:
        schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    except ScheduleError as error:
        raise ConflictError(t"job {job.id}: {error.statement}", hint=error.advice) from error
    if reason or schedule is None or job.next_slot_us is None:
        raise ConflictError(f"job {job.id} {reason or 'has no planned run'}; nothing to skip")
    return schedule
