"""Updates the stored jobs to match a file; applying the same file again changes nothing.

Everything is checked before the first write. Then new jobs are stored, all or none, followed by
each change and each removal, if the job still has the version of the plan. If the database fails
in between, or another user changes a job, applying the file again does the rest.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence

import msgspec

from everbell.core.lookup import all_jobs
from everbell.core.rights import Edit
from everbell.domain.cluster.formats import FORMAT, with_hidden_choices
from everbell.domain.errors import (
    ConflictError,
    EverbellError,
    FieldProblem,
    LimitError,
    NotFoundError,
    ValidationError,
)
from everbell.domain.fields import PLAN_DAYS
from everbell.domain.job import (
    CommandAction,
    Job,
    Record,
    settle_override,
)
from everbell.domain.jobs.changes import FieldChange, field_changes
from everbell.domain.jobs.edits import with_stored_parts
from everbell.domain.records import Project
from everbell.domain.schedule.diff import Load
from everbell.ports.store import JobFilter
from everbell.shapes.job import Draft
from everbell.usecases.agents import refuse_unsupported
from everbell.usecases.cluster.formats import refuse_new_parts
from everbell.usecases.context import Actor, Services, VersionMismatch
from everbell.usecases.files.steps import LOAD_JOBS_MAX, Step, in_order, with_pins, with_run_times
from everbell.usecases.ids import uuid7
from everbell.usecases.jobs import jobs
from everbell.usecases.jobs.referrers import with_new_name
from everbell.usecases.jobs.renames import under_new_names
from everbell.usecases.pipelines.chains import refuse_cycles
from everbell.usecases.pipelines.needs_checks import refuse_bad_needs
from everbell.usecases.projects import projects
from everbell.usecases.rights import control
from everbell.usecases.secrets import refuse_unknown


class ApplyRequest(Record, frozen=True):
    """The jobs of a file, each with the fields that it sets (``given``).

    ``owner`` marks the jobs of the file; without one, nothing is removed. With ``prune``, other
    jobs of the owner are removed, in ``project`` or in all projects of the actor. With
    ``take_over``, jobs of other owners change too. Run times are compared for the next ``days``.
    ``uuids`` are those of new jobs, by name. ``is_part``: the jobs are a part of a file, so
    ``prune`` only concerns the jobs with the ids in ``remove``, and no others are read. ``format``
    is that of the sending program: choices that it doesn't receive are kept.
    """

    drafts: tuple[Draft, ...]
    given: tuple[frozenset[str], ...]
    owner: str = ""
    project: int | str | None = None
    prune: bool = False
    take_over: bool = False
    days: int = PLAN_DAYS.default
    uuids: Mapping[str, str] = {}
    is_part: bool = False
    remove: tuple[int, ...] = ()
    format: int = FORMAT


class Planned(Record, frozen=True):
    """All steps, and the load of the affected projects before and after them.

    ``kept``: the jobs of the file that need no change. ``is_part``: as in the request.
    """

    now_us: int
    steps: tuple[Step, ...]
    unchanged: int
    before: Load
    after: Load
    kept: tuple[Job, ...] = ()
    is_part: bool = False


async def apply(services: Services, actor: Actor, wanted: ApplyRequest) -> Planned:
    """Apply the jobs. Raises the errors of ``plan``, and ConflictError if only some are applied."""
    planned = await _create_new(services, actor, wanted)
    steps = in_order(planned.steps)
    done = sum(step.what == "add" for step in steps)
    try:
        renames: list[tuple[Job, str]] = []
        for step in steps[done:]:
            assert step.job is not None
            job = await _after_renames(services, step.job, renames)
            try:
                await _apply_step(services, actor, job, step.draft)
            except (VersionMismatch, NotFoundError):
                if not await _is_done(services, job, step.draft):
                    raise
            renames += [(job, step.name)] if step.name != job.name else []
            done += 1
    except EverbellError as error:
        if not done:
            raise
        raise ConflictError(
            f"only {done} of {len(steps)} changes were applied: {error.message}",
            hint=f"apply the file again to do the rest{f'; {error.hint}' if error.hint else ''}",
            problems=error.problems if isinstance(error, ConflictError) else (),
        ) from error
    return planned


async def _create_new(
    services: Services, actor: Actor, wanted: ApplyRequest, tries: int = 3
) -> Planned:
    """Return the plan, after creating its new jobs. Another request may create them first."""
    planned = await _plan(services, actor, wanted, is_applied=True)
    new = [step for step in in_order(planned.steps) if step.what == "add"]
    try:
        await jobs.create(
            services,
            actor,
            [step.draft for step in new if step.draft is not None],
            [step.uuid for step in new],
            are_checked=True,
            checks_needs=False,
            checks_rights=False,
        )
    except ConflictError:
        if tries == 1:
            raise
        return await _create_new(services, actor, wanted, tries - 1)
    return planned


async def _is_done(services: Services, job: Job, draft: Draft | None) -> bool:
    """Return whether another request has made the same change, or has removed the job too."""
    stored = await services.store.get_jobs([job.id])
    if draft is None or not stored:
        return draft is None and not stored
    wanted = with_stored_parts(draft.definition, stored[0])
    return (wanted, draft.enabled) == (stored[0].definition, stored[0].enabled)


async def _after_renames(services: Services, job: Job, renames: Sequence[tuple[Job, str]]) -> Job:
    """Return the current version of a planned job, if only ``renames`` have changed it."""
    expected = job
    for old, name in renames:
        if old.project_id == job.project_id:
            expected = with_new_name(expected, old.name, name)
    found = [] if expected == job else await services.store.get_jobs([job.id])
    is_expected = found and (found[0].definition, found[0].enabled) == (
        expected.definition,
        job.enabled,
    )
    return found[0] if is_expected else job


async def _apply_step(services: Services, actor: Actor, job: Job, draft: Draft | None) -> None:
    if draft is None:
        await jobs.delete(services, actor, job.id, job.version, checks_rights=False)
    else:
        await jobs.change(
            services,
            actor,
            job.id,
            lambda _: draft,
            job.version,
            checks_needs=False,
            checks_rights=False,
        )


async def plan(services: Services, actor: Actor, wanted: ApplyRequest) -> Planned:
    """Return the steps without storing anything.

    Raises LimitError, NotFoundError (project), ForbiddenError, ValidationError, ScheduleError, and
    ConflictError for jobs that belong to another owner.
    """
    return await _plan(services, actor, wanted, is_applied=False)


async def _plan(
    services: Services, actor: Actor, wanted: ApplyRequest, *, is_applied: bool
) -> Planned:
    actor.require("write")
    limit = services.settings.api.max_batch
    if len(wanted.drafts) > limit:
        hint = f"at most {limit} (setting api.max_batch); `everbell apply` sends more in parts"
        raise LimitError(f"{len(wanted.drafts)} jobs in one file", hint=hint)
    owners = await _projects(services, actor, wanted)
    stored = await _stored(services, actor, wanted, owners)
    named = await projects.by_ids(services, {job.project_id for job in stored.values()})
    compute = services.offload.run
    steps = await compute(_all_steps, services, wanted, (owners, stored, named))
    steps = await _approved(services, actor, steps, is_plan=not is_applied)
    await compute(_check_jobs, services, steps)
    await _refuse_references(services, steps)
    if wanted.is_part:  # storing checks these too, but by then other parts are stored
        changes = [
            (it.draft.definition, it.job.definition if it.job else None) for it in steps if it.draft
        ]
        await refuse_new_parts(services, actor, changes)
        await refuse_unsupported(services, changes)
    now_us = services.clock.now_us()
    steps = [await with_pins(services, step) for step in steps]
    touched = {project.id for project in owners} | {step.project.id for step in steps}
    around = [job for job in stored.values() if job.project_id in touched]
    timed, before, after = await compute(with_run_times, steps, around, now_us, wanted.days)
    unchanged = len(wanted.drafts) - sum(step.draft is not None for step in steps)
    keys = [(it.id, one.definition.name) for it, one in zip(owners, wanted.drafts, strict=True)]
    changed = {(step.project.id, step.name) for step in steps}
    kept = tuple(stored[key] for key in keys if key in stored and key not in changed)
    return Planned(
        now_us=now_us,
        steps=timed,
        unchanged=unchanged,
        before=before,
        after=after,
        kept=kept,
        is_part=wanted.is_part,
    )


# --- stored jobs ---------------------------------------------------------------------------------


async def _projects(services: Services, actor: Actor, wanted: ApplyRequest) -> list[Project]:
    """Return the project of each draft. Raises NotFoundError, ValidationError."""
    known: dict[int | str | None, Project] = {}
    whole = None
    if wanted.project is not None:
        whole = await projects.find(services, actor, wanted.project)
    found = []
    for draft in wanted.drafts:
        key = draft.project
        if key not in known:
            known[key] = await _project(services, actor, draft, whole)
        found.append(known[key])
    return found


async def _project(
    services: Services, actor: Actor, draft: Draft, whole: Project | None
) -> Project:
    if draft.project is None:
        return whole or await _default(services, actor)
    if whole is None or draft.project in (whole.id, whole.uuid, whole.name):
        try:
            return await projects.find(services, actor, draft.project)
        except NotFoundError as error:
            hint = f"create it with `everbell project create {draft.project}`"
            problem = draft.at(FieldProblem("/project", error.message, hint=hint))
            raise NotFoundError(error.message, hint=hint, problems=(problem,)) from None
    hint = "remove the project of the file, or that of the job"
    message = f"is {str(draft.project)[:80]!r}, but the file is for {whole.name!r}"
    raise ValidationError.of(draft.at(FieldProblem("/project", message, hint=hint)))


async def _default(services: Services, actor: Actor) -> Project:
    """Return the default project; if it doesn't exist yet, a record that is not stored."""
    if actor.project_id is not None:
        return await projects.find(services, actor, actor.project_id)
    try:
        return await services.store.get_project(projects.DEFAULT_PROJECT)
    except NotFoundError:
        return Project(
            id=0, uuid="", name=projects.DEFAULT_PROJECT, description="", created_us=0, updated_us=0
        )


_Key = tuple[int, str]


async def _stored(
    services: Services, actor: Actor, wanted: ApplyRequest, owners: Sequence[Project]
) -> dict[_Key, Job]:
    """Return the jobs of the file and of its owner, and some others, by project and name."""
    ids: tuple[int, ...] | None = tuple({project.id for project in owners})
    if wanted.project is not None:
        ids = ((await projects.find(services, actor, wanted.project)).id,)
    elif wanted.prune:
        ids = None
    found: dict[_Key, Job] = {}
    names = {name for one in wanted.drafts for name in (one.definition.name, one.renamed_from)}
    where = JobFilter(project_ids=ids if actor.project_id is None else actor.project_ids)
    others = Counter[int]()
    read = (
        _of_part(services, wanted, owners, where)
        if wanted.is_part
        else all_jobs(services.store, where)
    )
    async for job in read:
        if job.name in names:
            found[job.project_id, job.name] = job
            continue
        others[job.project_id] += 1
        is_owned = wanted.owner and job.definition.owner == wanted.owner
        if is_owned or others[job.project_id] <= LOAD_JOBS_MAX:  # the rest only counts for the load
            found[job.project_id, job.name] = _outline(job)
    listed = [job for job in found.values() if job.name in names]
    seen = await control.as_seen(services, actor, listed)
    return found | {(job.project_id, job.name): job for job in seen}


async def _of_part(
    services: Services, wanted: ApplyRequest, owners: Sequence[Project], where: JobFilter
) -> AsyncIterator[Job]:
    """Yield only the jobs that a part names: reading all jobs for each part takes too long."""
    names = {
        (project.id, name)
        for project, draft in zip(owners, wanted.drafts, strict=True)
        for name in (draft.definition.name, draft.renamed_from)
    }
    for job in await services.store.named_jobs(sorted(names)):
        if (job.project_id, job.name) in names:
            yield job
    for job in await services.store.get_jobs(wanted.remove):
        if where.project_ids is None or job.project_id in where.project_ids:
            yield job


def _outline(job: Job) -> Job:
    """Return a job without its large fields, because many jobs are kept in memory."""
    definition = msgspec.structs.replace(
        job.definition, action=CommandAction(argv=()), description="", data=None, check=None
    )
    return msgspec.structs.replace(job, definition=definition)


# --- steps ---------------------------------------------------------------------------------------


def _all_steps(
    services: Services,
    wanted: ApplyRequest,
    known: tuple[Sequence[Project], dict[_Key, Job], dict[int, Project]],
) -> list[Step]:
    """Return all steps. Raises ValidationError, and ConflictError for jobs of other owners."""
    owners, stored, named = known
    placed = [(project.id, draft) for project, draft in zip(owners, wanted.drafts, strict=True)]
    stored = under_new_names(stored, placed)
    steps = _steps(services, wanted, owners, stored)
    steps += _removals(wanted, owners, stored, named)
    _refuse_foreign(wanted, steps)
    return steps


async def _approved(
    services: Services, actor: Actor, steps: Sequence[Step], *, is_plan: bool
) -> list[Step]:
    """Return the steps with the definitions to store. Raises ForbiddenError, ConflictError."""
    edits = [
        (it.project.id, Edit(it.job, None if it.draft is None else it.draft.definition))
        for it in steps
    ]
    approved = await control.approve(services, actor, edits, is_plan=is_plan)
    found = []
    for step, definition in zip(steps, approved, strict=True):
        draft = step.draft and msgspec.structs.replace(step.draft, definition=definition)
        fields = _fields(step.job, draft) if step.job and draft else ()
        found.append(msgspec.structs.replace(step, draft=draft, fields=fields))
    return found


def _check_jobs(services: Services, steps: Sequence[Step]) -> None:
    """Raise the problems of new and changed definitions, as ``jobs.check_together`` does."""
    pairs = [(step.draft, step.job) for step in steps if step.draft is not None]
    changed = [(it, job) for it, job in pairs if job is None or it.definition != job.definition]
    jobs.check_together(services, changed)


def _steps(
    services: Services, wanted: ApplyRequest, owners: Sequence[Project], stored: dict[_Key, Job]
) -> list[Step]:
    steps: list[Step] = []
    kept: set[_Key] = set()
    for draft, given, project in zip(wanted.drafts, wanted.given, owners, strict=True):
        key = (project.id, draft.definition.name)
        job = stored.get(key)
        if key in kept:
            message = f"{draft.definition.name!r} is used by another job of the file"
            raise ValidationError.of(draft.at(FieldProblem("/name", message, code="conflict")))
        kept.add(key)
        step = _step(wanted, project, draft, job, given)
        if step is not None and job is None:
            uuid = wanted.uuids.get(step.name) or uuid7(services.clock, services.entropy)
            step = msgspec.structs.replace(step, uuid=uuid)
        steps += [] if step is None else [step]
    return steps


def _removals(
    wanted: ApplyRequest,
    owners: Sequence[Project],
    stored: dict[_Key, Job],
    named: dict[int, Project],
) -> list[Step]:
    """Return steps that remove jobs of the owner which are not in the file."""
    if not wanted.prune or not wanted.owner:
        return []
    drafts = zip(owners, wanted.drafts, strict=True)
    kept = {(project.id, draft.definition.name) for project, draft in drafts}
    return [
        Step(what="remove", project=named[job.project_id], name=job.name, job=job)
        for key, job in stored.items()
        if job.definition.owner == wanted.owner and key not in kept and job.project_id in named
        if not wanted.is_part or job.id in wanted.remove
    ]


def _step(
    wanted: ApplyRequest, project: Project, draft: Draft, job: Job | None, given: frozenset[str]
) -> Step | None:
    """Return the step for one job; None if it needs no change."""
    draft = _merged(draft, job, given, wanted.owner)
    draft = msgspec.structs.replace(draft, project=project.uuid or None)
    name = draft.definition.name
    if job is None:
        return Step(what="add", project=project, name=name, draft=draft)
    whole = with_hidden_choices(draft.definition, job.definition, wanted.format)
    draft = msgspec.structs.replace(draft, definition=whole)
    if not _fields(job, draft):
        return None
    return Step(what="change", project=project, name=name, draft=draft, job=job)


def _fields(job: Job, draft: Draft) -> tuple[FieldChange, ...]:
    fields = field_changes(job.definition, draft.definition)
    if draft.enabled != job.enabled:
        fields += (FieldChange(path=("enabled",), before=job.enabled, after=draft.enabled),)
    return fields


def _merged(draft: Draft, job: Job | None, given: frozenset[str], owner: str) -> Draft:
    """Return the draft with fields of the stored job that the file doesn't set."""
    definition = msgspec.structs.replace(draft.definition, owner=owner)
    enabled = draft.enabled
    if job is not None:
        old = job.definition
        definition = with_stored_parts(definition, job)
        enabled = draft.enabled if "enabled" in given else job.enabled
        if "override" not in given:
            definition = msgspec.structs.replace(definition, override=old.override)
        if not owner:
            definition = msgspec.structs.replace(definition, owner=old.owner)
        unset = (old.anchor_us, old.start_us, definition.start_us) == (None, None, None)
        if unset and definition.anchor_us == job.created_us:
            definition = msgspec.structs.replace(definition, anchor_us=None)  # the default
    definition = settle_override(definition)
    return msgspec.structs.replace(draft, definition=definition, enabled=enabled)


def _refuse_foreign(wanted: ApplyRequest, steps: Sequence[Step]) -> None:
    """Raise ConflictError for jobs that belong to another file."""
    problems = []
    for step in steps:
        if step.job is None or step.draft is None or wanted.take_over:
            continue
        theirs = step.job.definition.owner
        if theirs and theirs != wanted.owner:
            message = f"`{step.name}` belongs to {theirs!r}"
            hint = "change it there, or use --take-over"
            problem = FieldProblem("/name", message, hint=hint, code="conflict")
            problems.append(step.draft.at(problem))
    if problems:
        count = len(problems)
        what = problems[0].message if count == 1 else f"{count} jobs belong to other owners"
        raise ConflictError(what, hint=problems[0].hint, problems=tuple(problems[:100]))


async def _refuse_references(services: Services, steps: Sequence[Step]) -> None:
    """Raise ValidationError for cycles, needed jobs without a schedule, and unknown secrets."""
    for project_id in {step.project.id for step in steps}:
        chained = [
            step.draft for step in steps if step.project.id == project_id and step.draft is not None
        ]
        if any(draft.definition.then for draft in chained):
            await refuse_cycles(services, project_id, chained)
        pairs = [
            (step.draft, None if step.job is None else step.job.definition)
            for step in steps
            if step.project.id == project_id and step.draft is not None
        ]
        own = [step for step in steps if step.project.id == project_id]
        changes = [(step.draft, step.job) for step in own if step.draft is not None]
        removed = [step.name for step in own if step.draft is None]
        await refuse_bad_needs(services, project_id, changes, removed)
        await refuse_unknown(services, project_id, pairs)
