"""Checks the field ``needs`` against the other jobs of a project."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import islice

from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.job import Definition, Job, needed_names
from everbell.domain.pipelines.needs_warnings import warnings_of
from everbell.shapes.job import Draft
from everbell.usecases.context import Services
from everbell.usecases.pipelines.chains import LOOKUPS_MAX, find_cycle

WARNINGS_MAX = 20

Changes = Sequence[tuple[Draft, Job | None]]
"""Drafts of one project, each with the stored job that it replaces."""


async def refuse_bad_needs(
    services: Services, project_id: int, changes: Changes, removed: Collection[str] = ()
) -> None:
    """Raise ValidationError if jobs would wait in a cycle, or for a job without a schedule.

    ``removed``: names of jobs that are deleted with the change. Needed jobs that don't exist are
    allowed. Simultaneous changes can still create a cycle; its runs give up after their wait.
    """
    drafts = {draft.definition.name: draft for draft, _ in changes}
    gone = {*removed, *(job.name for _, job in changes if job is not None)}
    known = await _reachable(services, project_id, changes, gone)
    for draft, job in changes:
        before = () if job is None else needed_names(job.definition)
        for at, name in enumerate(needed_names(draft.definition)):
            is_changed = name not in before or name in drafts
            if is_changed and name in known and not _has_schedule(known[name]):
                message = f"names `{name:.80}`, which has no schedule"
                hint = "give that job a schedule, or let it start this one with `then`"
                raise _refusal(draft, f"/needs/jobs/{at}", message, hint)
    for draft, job in changes:
        if job is not None and _has_schedule(job.definition) > _has_schedule(draft.definition):
            for other in await services.store.needing_jobs(project_id, job.name, LOOKUPS_MAX):
                if other.name not in gone and not other.copy_of:
                    message = f"can't be removed, because `{other.name:.80}` needs this job"
                    raise _refusal(draft, "/schedule", message, "disable the job instead")
    links = {name: needed_names(definition) for name, definition in known.items()}
    if any(links.values()) and (cycle := await services.offload.run(find_cycle, links)):
        first = next((at for at, name in enumerate(cycle) if name in drafts), None)
        if first is not None:
            cycle = [*cycle[first:], *cycle[: first + 1]]
            pointer = f"/needs/jobs/{links[cycle[0]].index(cycle[1])}"
            message = "forms a cycle: " + " needs ".join(cycle)
            raise _refusal(drafts[cycle[0]], pointer, message, "none of these jobs could start")


async def _reachable(
    services: Services, project_id: int, changes: Changes, gone: Collection[str]
) -> dict[str, Definition]:
    """Return the drafts and all jobs that they need, directly or not, by name."""
    known = {draft.definition.name: draft.definition for draft, _ in changes}
    asked = {*known, *gone}
    latest = list(known.values())
    while len(asked) < LOOKUPS_MAX + len(changes) + len(gone):
        names = sorted({name for it in latest for name in needed_names(it)} - asked)[:LOOKUPS_MAX]
        if not names:
            break
        asked.update(names)
        found = await services.store.named_jobs([(project_id, name) for name in names])
        latest = [job.definition for job in found if job.name not in known]
        known |= {it.name: it for it in latest}
    return known


def _has_schedule(definition: Definition) -> bool:
    return definition.schedule is not None or definition.override is not None


def _refusal(draft: Draft, pointer: str, message: str, hint: str) -> ValidationError:
    return ValidationError.of(draft.at(FieldProblem(pointer, message, hint=hint)))


async def needs_warnings(services: Services, jobs: Sequence[Job]) -> list[str]:
    """Return what may surprise about jobs that need or are needed. They needn't be stored yet."""
    pairs = [(job, name) for job in jobs for name in needed_names(job.definition)]
    pairs = [*pairs, *await _needing(services, jobs)][:LOOKUPS_MAX]
    if not pairs:
        return []
    stored = await services.store.named_jobs([(job.project_id, name) for job, name in pairs])
    named = {(job.project_id, job.name): job for job in (*stored, *jobs)}
    days = services.settings.engine.history_days
    now_us = services.clock.now_us()

    def warnings() -> list[str]:
        texts = (
            text
            for job, name in pairs
            for text in warnings_of(job, name, named.get((job.project_id, name)), now_us, days)
        )
        return list(islice(texts, WARNINGS_MAX))

    return await services.offload.run(warnings)


async def _needing(services: Services, jobs: Sequence[Job]) -> list[tuple[Job, str]]:
    """Return other jobs that need one of these, each with the name of that one."""
    names = {(job.project_id, job.name) for job in jobs}
    ids = {job.id for job in jobs}
    only = jobs[0].name if len(jobs) == 1 else None
    return [
        (other, name)
        for project_id in sorted({job.project_id for job in jobs})
        for other in await services.store.needing_jobs(project_id, only, LOOKUPS_MAX)
        if other.id not in ids and not other.copy_of
        for name in needed_names(other.definition)
        if (project_id, name) in names
    ]
