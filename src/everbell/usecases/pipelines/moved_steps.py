"""Finds the steps that move with a job when it gets a new time.

``load`` needs ``extract``, and both run at 02:00. If only ``extract`` moved to 03:00, ``load``
would use yesterday's run. So it moves too, and so do the steps after it.
"""

from collections.abc import Awaitable, Callable
from functools import partial

from msgspec.structs import replace

from everbell.domain.errors import ForbiddenError, ScheduleError, ValidationError
from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition, needed_names
from everbell.domain.jobs.edited_job import readable_schedule, with_fields
from everbell.domain.schedule.pairing import shared_rhythm
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import Services
from everbell.usecases.jobs.next_version import MovedStep
from everbell.usecases.pipelines.chains import LOOKUPS_MAX

Check = Callable[[Job, Callable[[Job], Draft]], Awaitable[Job]]
"""Returns a job after an edit. Raises if the edit is invalid, or if the actor may not make it."""


async def moved_steps(services: Services, check: Check, old: Job, new: Job) -> list[MovedStep]:
    """Return the steps that had the job's schedule, have no owner, and need only jobs that move.

    A step stays if ``check`` refuses its new time, and so do the steps after it.
    """
    if _written_time(old.definition) == _written_time(new.definition):
        return []
    if not await services.offload.run(_keeps_rhythm, old, new, services.clock.now_us()):
        return []  # a daily report must not follow its source to every hour

    moved: list[MovedStep] = []
    moved_names = {old.name}
    unvisited = [old]
    while unvisited and len(moved) < LOOKUPS_MAX:
        needed = unvisited.pop()
        for step in await services.store.needing_jobs(old.project_id, needed.name, LOOKUPS_MAX):
            needs_only_moved = moved_names.issuperset(needed_names(step.definition))
            if step.name in moved_names or not needs_only_moved or not _may_follow(step, old):
                continue
            try:
                changed = await check(step, partial(_at_time_of, new.definition))
            except ForbiddenError, ScheduleError, ValidationError:
                continue
            moved.append(MovedStep(step, changed))
            moved_names.add(step.name)
            unvisited.append(step)
    return moved


def _written_time(definition: Definition) -> tuple[str | None, str]:
    return definition.override or definition.schedule, definition.timezone


def _keeps_rhythm(old: Job, new: Job, now_us: int) -> bool:
    # A job that runs on each machine has no slots itself, so read its schedule as for one machine.
    before, after = (readable_schedule(with_fields(job, run_on="")) for job in (old, new))
    return bool(before and after and shared_rhythm(before, after, now_us))


def _may_follow(step: Job, needed: Job) -> bool:
    # A file or a program would undo the move, and a machine's copy follows its original.
    is_managed = bool(step.definition.owner or step.copy_of)
    has_same_time = _written_time(step.definition) == _written_time(needed.definition)
    return has_same_time and not is_managed and not step.quarantined


def _at_time_of(needed: Definition, step: Job) -> Draft:
    schedule, timezone = _written_time(needed)
    definition = replace(step.definition, timezone=timezone)
    if definition.override is None:
        definition = replace(definition, schedule=schedule)
    else:
        definition = replace(definition, override=schedule)
    return Draft(definition=definition, enabled=step.enabled)
