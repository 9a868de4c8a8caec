"""Checks the field ``needs`` against the other jobs of a project.

If ``report`` needs ``export``, each slot of ``report`` waits until the latest slot of ``export``
has succeeded. A needed job must therefore have a schedule, and needs must not form a cycle.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from everbell.domain.advice.needs import warnings_of
from everbell.domain.amounts import count
from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition, needed_names
from everbell.domain.messages import Text
from everbell.domain.questions import Doubt
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import Services
from everbell.usecases.pipelines.chains import LOOKUPS_MAX, find_cycle

WARNINGS_MAX = 20

Changes = Sequence[tuple[Draft, Job | None]]
"""Drafts of one project, each with the stored job that it replaces."""


class _Link(NamedTuple):
    """A job, and the name of a job that it needs."""

    job: Job
    needed_name: str


async def with_copied_schedule(services: Services, project_id: int, draft: Draft) -> Draft:
    """Return a draft whose schedule keeps its meaning, if it is that of the first needed job."""
    names = needed_names(draft.definition)[:1]
    needed = await services.store.named_jobs([(project_id, name) for name in names])
    return draft.as_copy_of(needed[0].definition) if needed else draft


async def refuse_bad_needs(
    services: Services, project_id: int, changes: Changes, removed: Collection[str] = ()
) -> None:
    """Raise ValidationError if jobs would wait in a cycle, or for a job without a schedule.

    ``removed``: names of jobs that are deleted with the change. Needed jobs that don't exist are
    allowed. Simultaneous changes can still create a cycle; its runs give up after their wait.
    """
    drafts = {draft.definition.name: draft for draft, _ in changes}
    # The stored jobs with these names are deleted or replaced, so their definitions don't count.
    outdated_names = {job.name for _, job in changes if job is not None}
    outdated_names.update(removed)
    definitions = await _reachable(services, project_id, changes, outdated_names)
    _refuse_unscheduled_needs(changes, drafts, definitions)
    await _refuse_removed_schedules(services, project_id, changes, outdated_names)
    await _refuse_cycle(services, changes, drafts, definitions)


def _refuse_unscheduled_needs(
    changes: Changes, draft_names: Collection[str], definitions: Mapping[str, Definition]
) -> None:
    """Refuse a need for a job without a schedule.

    A need that was already stored is only checked if the needed job is part of this change too.
    """
    for draft, stored_job in changes:
        stored_needs = () if stored_job is None else needed_names(stored_job.definition)
        for index, name in enumerate(needed_names(draft.definition)):
            is_changed = name not in stored_needs or name in draft_names
            if is_changed and name in definitions and not _has_schedule(definitions[name]):
                message = f"names `{name:.80}`, which has no schedule"
                hint = "give that job a schedule, or let it start this one with `then`"
                raise _refusal(draft, f"/needs/jobs/{index}", message, hint)


async def _refuse_removed_schedules(
    services: Services, project_id: int, changes: Changes, outdated_names: Collection[str]
) -> None:
    """Refuse to remove the schedule of a job that a job outside the change needs."""
    for draft, stored_job in changes:
        if stored_job is None:
            continue
        loses_schedule = _has_schedule(stored_job.definition) and not _has_schedule(
            draft.definition
        )
        if not loses_schedule:
            continue
        dependents = await services.store.needing_jobs(project_id, stored_job.name, LOOKUPS_MAX)
        for dependent in dependents:
            # A copy for one machine has the needs of its original, which is in this list too.
            if dependent.name not in outdated_names and not dependent.copy_of:
                message = f"can't be removed, because `{dependent.name:.80}` needs this job"
                raise _refusal(draft, "/schedule", message, "disable the job instead")


async def _refuse_cycle(
    services: Services,
    changes: Changes,
    drafts: Mapping[str, Draft],
    definitions: Mapping[str, Definition],
) -> None:
    """Search for one cycle of needs, and refuse it if a draft is part of it."""
    # The needs that name a renamed job get its new name after the change.
    new_names = {
        job.name: draft.definition.name
        for draft, job in changes
        if job is not None and job.name not in drafts
    }
    needs_by_name = {
        name: [new_names.get(needed, needed) for needed in needed_names(definition)]
        for name, definition in definitions.items()
    }
    if not any(needs_by_name.values()):
        return
    cycle = await services.offload.run(find_cycle, needs_by_name)
    draft_name = next((name for name in cycle if name in drafts), None)
    if draft_name is None:
        return
    # The error is about the draft, so the path begins and ends there.
    start = cycle.index(draft_name)
    path = [*cycle[start:], *cycle[:start], draft_name]
    need_index = needs_by_name[draft_name].index(path[1])
    pointer = f"/needs/jobs/{need_index}"
    message = "forms a cycle: " + " needs ".join(path)
    raise _refusal(drafts[draft_name], pointer, message, "none of these jobs could start")


async def _reachable(
    services: Services, project_id: int, changes: Changes, outdated_names: Collection[str]
) -> dict[str, Definition]:
    """Return the drafts and all jobs that they need, directly or not, by name.

    Each query reads one more level: the jobs that those of the previous level need.
    """
    definitions = {draft.definition.name: draft.definition for draft, _ in changes}
    seen_names = {*definitions, *outdated_names}
    # The names of the change need no lookup, so they don't use up the limit.
    max_names = LOOKUPS_MAX + len(changes) + len(outdated_names)
    level = list(definitions.values())
    while len(seen_names) < max_names:
        needed = {name for definition in level for name in needed_names(definition)}
        new_names = sorted(needed - seen_names)[:LOOKUPS_MAX]
        if not new_names:
            break
        seen_names.update(new_names)
        stored_jobs = await services.store.named_jobs([(project_id, name) for name in new_names])
        level = [job.definition for job in stored_jobs if job.name not in definitions]
        definitions |= {definition.name: definition for definition in level}
    return definitions


def _has_schedule(definition: Definition) -> bool:
    return definition.schedule is not None or definition.override is not None


def _refusal(draft: Draft, pointer: str, message: str, hint: str) -> ValidationError:
    return ValidationError.of(draft.at(FieldProblem(pointer, message, hint=hint)))


async def needs_warnings(services: Services, jobs: Sequence[Job]) -> list[Text]:
    """Return what may surprise about jobs that need or are needed. They needn't be stored yet."""
    links = [_Link(job, name) for job in jobs for name in needed_names(job.definition)]
    links += await _links_to(services, jobs)
    links = links[:LOOKUPS_MAX]
    if not links:
        return []
    stored_jobs = await services.store.named_jobs([(job.project_id, name) for job, name in links])
    # ``jobs`` come last, so that they replace their stored versions.
    jobs_by_name = {(job.project_id, job.name): job for job in (*stored_jobs, *jobs)}
    now_us = services.clock.now_us()

    def all_warnings() -> Iterator[Text]:
        for job, name in links:
            needed_job = jobs_by_name.get((job.project_id, name))
            yield from warnings_of(job, name, needed_job, now_us)

    def first_warnings() -> list[Text]:
        return list(islice(all_warnings(), WARNINGS_MAX))

    return await services.offload.run(first_warnings)


async def confirm_disabling(services: Services, jobs: Sequence[Job]) -> None:
    """Raise Question if enabled jobs, other than these, need one of them."""
    stopping = [job for job in jobs if job.enabled]
    doubts = [
        Doubt(
            f"{dependent.id} needs disabled {name}",
            f"`{dependent.name:.80}` needs `{name:.80}`, so its runs will wait and fail",
        )
        for dependent, name in await _links_to(services, stopping)
        if dependent.enabled
    ]
    what = f"`{jobs[0].name:.80}`" if len(jobs) == 1 else count(len(jobs), "job")
    services.confirm("disable", what, doubts[:WARNINGS_MAX])


async def _links_to(services: Services, jobs: Sequence[Job]) -> list[_Link]:
    """Return the needs of other jobs that name one of these jobs."""
    names = {(job.project_id, job.name) for job in jobs}
    job_ids = {job.id for job in jobs}
    # Without a name, one query returns the project's jobs that have any needs.
    only_name = jobs[0].name if len(jobs) == 1 else None
    links = []
    for project_id in sorted({job.project_id for job in jobs}):
        for dependent in await services.store.needing_jobs(project_id, only_name, LOOKUPS_MAX):
            # A copy for one machine would only repeat the warnings about its original.
            if dependent.id in job_ids or dependent.copy_of:
                continue
            needed = needed_names(dependent.definition)
            links += [_Link(dependent, name) for name in needed if (project_id, name) in names]
    return links
