"""Creates, changes, enables, disables and deletes jobs."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from everbell.core import rights
from everbell.core.health.health import Examiner, with_problems
from everbell.core.health.records import note_resolved
from everbell.domain.budget import check_budget
from everbell.domain.errors import (
    ConflictError,
    FieldProblem,
    LimitError,
    NotFoundError,
    ScheduleError,
    StoreConflict,
    UserError,
    ValidationError,
    invalid_fields_text,
)
from everbell.domain.job import Definition, Job, settle_override
from everbell.domain.jobs.edits import (
    change_notes,
    first_slot,
    reschedules,
    restarted,
    with_clear_phrases,
    with_stored_parts,
    without_pins,
)
from everbell.domain.jobs.job_rules import at_field, schedule_field, schedule_problem
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.jobs.one_time import has_its_run
from everbell.domain.records import Project
from everbell.domain.schedule.parse import check_new_text
from everbell.domain.urls.job_urls import after_versions
from everbell.ports.observer import Change
from everbell.ports.store import JobFilter, NewJob, Page
from everbell.shapes.job import Draft
from everbell.usecases.agents import refuse_unsupported
from everbell.usecases.audit import audited_store
from everbell.usecases.cluster.formats import refuse_new_parts
from everbell.usecases.context import MACHINES, Actor, Services, VersionMismatch, as_key
from everbell.usecases.history import earlier_actions
from everbell.usecases.ids import uuid7
from everbell.usecases.jobs import deletions
from everbell.usecases.jobs.renames import follow_rename
from everbell.usecases.jobs.replanning import carried
from everbell.usecases.jobs.validate import job_problems
from everbell.usecases.pipelines.chains import refuse_cycles
from everbell.usecases.pipelines.needs_checks import refuse_bad_needs
from everbell.usecases.projects import projects, quotas
from everbell.usecases.rights import control
from everbell.usecases.runs import lingering
from everbell.usecases.secrets import refuse_unknown

TRIES = 5
"""How many times to try a change without an expected version if other requests conflict."""

MACHINES_MAX = 10_000
"""Maximum copies of a job that runs on each machine."""

_ENDED = (
    "job `{:.80}` will never run by itself, because its schedule has no time left:"
    " run it now, or give it a new schedule"
)


Edit = Callable[[Job], Draft]
_Apply = Callable[[Job, int], Job]


class _Request(NamedTuple):
    actor: Actor
    what: str
    expected: int | None


async def create(
    services: Services,
    actor: Actor,
    drafts: Sequence[Draft],
    uuids: Sequence[str] = (),
    *,
    are_checked: bool = False,
    checks_needs: bool = True,
    checks_rights: bool = True,
) -> list[Job]:
    """Store all jobs or none.

    ``uuids`` are set if the caller must be able to find the jobs again after a failure.
    ``are_checked``: ``check_together`` has accepted the drafts. ``checks_needs`` False: the caller
    has used ``refuse_bad_needs`` for a larger change; ``checks_rights`` False: likewise for the
    rights that chains take. Raises LimitError, ForbiddenError, ScheduleError, ValidationError,
    NotFoundError (project), ConflictError (name).
    """
    actor.require("write")
    limit = services.settings.api.max_batch
    if len(drafts) > limit:
        raise LimitError(
            f"{len(drafts)} jobs in one request", hint=f"at most {limit} (setting api.max_batch)"
        )
    actor.require_for("write", *(draft.definition for draft in drafts))
    uuids = uuids or [uuid7(services.clock, services.entropy) for _ in drafts]
    check = partial(_checked, only_schedules=are_checked)
    drafts, firsts, now_us = await services.offload.run(check, services, drafts, uuids)
    known: dict[int | str | None, Project] = {}
    new = []
    for draft, uuid, first in zip(drafts, uuids, firsts, strict=True):
        if draft.project not in known:
            known[draft.project] = await _project(services, actor, draft)
        new.append(
            NewJob(
                uuid=uuid,
                project_id=known[draft.project].id,
                definition=draft.definition,
                next_slot_us=first if draft.enabled else None,
                enabled=draft.enabled,
            )
        )
    await refuse_new_parts(services, actor, [(it.definition, None) for it in new])
    await refuse_unsupported(services, [(it.definition, None) for it in new])
    most = await quotas.check_count(services, new)
    quotas.check_bytes(services, actor)
    for owner in {one.project_id for one in new}:
        mine = [it for it, one in zip(drafts, new, strict=True) if one.project_id == owner]
        if any(draft.definition.then for draft in mine):
            await refuse_cycles(services, owner, mine)
        pairs = [(draft, None) for draft in mine]
        if checks_needs:
            await refuse_bad_needs(services, owner, pairs)
        await refuse_unknown(services, owner, pairs)
    if checks_rights:
        edits = [(it.project_id, rights.Edit(None, it.definition)) for it in new]
        approved = zip(new, await control.approve(services, actor, edits), strict=True)
        new = [msgspec.structs.replace(it, definition=definition) for it, definition in approved]
    store = audited_store(services, actor, "job.create")
    async with quotas.room_for_alerts(services, [(it.project_id, it.definition) for it in new]):
        stored = await store.add_jobs(new, now_us, most) if new else []
    services.hints.changed(Change(jobs=tuple(job.id for job in stored)))
    await quotas.count_bytes(services, actor, [job.definition for job in stored])
    return stored


def _checked(
    services: Services, drafts: Sequence[Draft], uuids: Sequence[str], *, only_schedules: bool
) -> tuple[list[Draft], list[int | None], int]:
    """Return the drafts to store, each one's first slot, and now (us). Raises as ``_check``."""
    now_us = services.clock.now_us()
    settled = [_settled(draft) for draft in drafts]
    firsts = _check(services, settled, uuids, now_us, only_schedules=only_schedules)
    return settled, firsts, now_us


async def get(
    services: Services, actor: Actor, key: int | str, project: int | str | None = None
) -> Job:
    """Return a job as ``find`` does, to an actor that may read. Raises ForbiddenError too."""
    actor.require("read")
    return await find(services, actor, key, project)


async def find(
    services: Services, actor: Actor, key: int | str, project: int | str | None = None
) -> Job:
    """Look up a job by id, uuid or name, for a use case that checks its own scope.

    With ``project``, the key is first tried as a name in that project. Without it, a number is
    always an id: a request that is repeated after the job was deleted must not reach another job
    with that name.
    Raises NotFoundError for jobs that do not exist and for those of other projects,
    ConflictError for a name that several projects have.
    """
    owner: int | None = actor.project_id
    if project is not None:
        owner = (await projects.find(services, actor, project)).id
    if project is not None and isinstance(key, str):
        searches = [_with_name, _with_id]
    elif isinstance(as_key(key), int):
        searches = [_with_id]
    else:
        searches = [_with_id, _with_name]
    for search in searches:
        job = await search(services, key, owner)
        if job is not None:
            return job
    raise await deletions.missing_job(services, actor, key, owner)


async def _with_id(services: Services, key: int | str, owner: int | None) -> Job | None:
    try:
        job = await services.store.get_job(as_key(key))
    except NotFoundError:
        return None
    return job if owner is None or job.project_id == owner else None


async def _with_name(services: Services, key: int | str, owner: int | None) -> Job | None:
    where = JobFilter(project_ids=None if owner is None else (owner,), name=str(key))
    named, total = await services.store.list_jobs(where, Page(limit=1))
    if total > 1:
        raise ConflictError(
            f"{total} jobs are named {str(key)[:80]!r}", hint="specify the project: ?project="
        )
    return named[0] if named else None


async def list_all(
    services: Services, actor: Actor, where: JobFilter, page: Page
) -> tuple[list[Job], int]:
    """Return the actor's jobs that match, and how many there are in all."""
    actor.require("read")
    if actor.project_id is not None:
        where = msgspec.structs.replace(where, project_ids=(actor.project_id,))
    store = services.store
    return await store.list_jobs(await with_problems(store, where, services.clock.now_us()), page)


async def change(
    services: Services,
    actor: Actor,
    key: int | str,
    edit: Edit,
    expected: int | None = None,
    *,
    checks_needs: bool = True,
    checks_rights: bool = True,
) -> Job:
    """Store the job that ``edit`` returns.

    ``services.warn`` receives what this does to its slots and its URL. A quarantine ends, because
    the new definition has been checked. Other jobs and alerts get the new name of a renamed job.
    ``checks_needs``, ``checks_rights``: see ``create``.
    Raises NotFoundError, ForbiddenError, VersionMismatch, ValidationError, ScheduleError,
    ConflictError, LimitError.
    """
    actor.require("write")
    job = await find(services, actor, key)
    _refuse_copy(actor, job)
    draft: Draft

    async def check(job: Job) -> None:
        nonlocal draft
        # A copy has what was approved for its original.
        draft = await _edited(services, actor, job, edit, checks=checks_rights and not job.copy_of)
        if draft.definition.then:
            await refuse_cycles(services, job.project_id, [draft], job.id)
        if checks_needs and not job.copy_of:
            await refuse_bad_needs(services, job.project_id, [(draft, job)])
        await refuse_unknown(services, job.project_id, [(draft, job.definition)])
        await refuse_new_parts(services, actor, [(draft.definition, job.definition)])
        await refuse_unsupported(services, [(draft.definition, job.definition)])

    def apply(job: Job, now_us: int) -> Job:
        definition = restarted(job, draft.definition, now_us)
        checked = msgspec.structs.replace(draft, definition=definition)
        (first,) = _check(services, [checked], [job.uuid], now_us, job)
        changed = msgspec.structs.replace(
            job, definition=definition, enabled=draft.enabled, quarantined=""
        )
        if definition.on_each:  # its copies run instead, so no success of its own can follow
            changed = msgspec.structs.replace(changed, failures=0, parked="")
        # A wrong clock may have moved the cursor too far. The unique key ignores decided slots.
        cursors = [it for it in (job.next_slot_us, first) if it is not None and draft.enabled]
        return msgspec.structs.replace(changed, next_slot_us=min(cursors, default=None))

    await check(job)
    is_counted = kind_of(job.definition.action).sends_messages
    new = [] if is_counted else [(job.project_id, draft.definition)]
    async with quotas.room_for_alerts(services, new):
        changed = await _swap(services, _Request(actor, "job.change", expected), job, apply, check)
    if changed.definition.on_each and not job.definition.on_each:
        await note_resolved(services.store, job.id, changed.updated_us)
    if changed.name != job.name:
        await follow_rename(services, actor, job, changed.name)
    if not changed.enabled:
        await _disable_copies(services, changed)
    return changed


async def _edited(services: Services, actor: Actor, job: Job, edit: Edit, *, checks: bool) -> Draft:
    """Return the draft to store. ``checks`` False: its rights have been approved already."""
    [seen] = await control.as_seen(services, actor, [job]) if checks else [job]
    given = await services.offload.run(edit, seen)
    draft = await services.offload.run(_settled, given, seen)
    new: Definition | None = draft.definition
    if draft.definition.start_by_url and not job.definition.start_by_url:
        versions = await services.store.job_versions(job.id)
        new = after_versions(draft.definition, (it.definition for it in versions))
    if not checks:
        new = new and msgspec.structs.replace(new, then_rights=given.definition.then_rights)
    elif seen is not job and new == seen.definition:
        new = job.definition
    else:
        [new] = await control.approve(services, actor, [(job.project_id, rights.Edit(seen, new))])
    return msgspec.structs.replace(draft, definition=new)


async def set_enabled(
    services: Services, actor: Actor, key: int | str, enabled: bool, expected: int | None = None
) -> Job:
    """Enable a job from now on, or disable it."""
    actor.require("write")
    job = await find(services, actor, key)
    _refuse_copy(actor, job)
    changed = await _switch(services, actor, job, enabled=enabled, expected=expected)
    if not enabled:
        await _disable_copies(services, changed)
    return changed


async def _switch(
    services: Services, actor: Actor, job: Job, *, enabled: bool, expected: int | None = None
) -> Job:
    def apply(job: Job, _now_us: int) -> Job:
        return job if job.enabled == enabled else msgspec.structs.replace(job, enabled=enabled)

    what = "job.enable" if enabled else "job.disable"
    return await _swap(services, _Request(actor, what, expected), job, apply)


async def copies(services: Services, job: Job) -> list[Job]:
    """Return the copies of a job that runs on each machine."""
    found, _ = await services.store.list_jobs(JobFilter(copy_of=job.id), Page(limit=MACHINES_MAX))
    return found


async def ids_of_copies(services: Services, originals: Sequence[Job]) -> list[int]:
    """Return the copies of the jobs that run on each machine: the copies have the runs."""
    copy_ids: list[int] = []
    for job in originals:
        if job.definition.on_each:
            copy_ids += [copy.id for copy in await copies(services, job)]
    return copy_ids


async def _disable_copies(services: Services, job: Job) -> None:
    """Disable the copies of a job that runs on each machine."""
    for copy in await copies(services, job) if job.definition.on_each else ():
        await _switch(services, MACHINES, copy, enabled=False)


def _refuse_copy(actor: Actor, job: Job) -> None:
    """Raise ConflictError if a user changes a machine's copy of a job."""
    if job.copy_of and actor != MACHINES:
        raise ConflictError(
            f"job {job.name!r:.80} is the copy of job {job.copy_of} for one machine",
            hint=f"change job {job.copy_of}; to stop it on this machine alone, hold the copy",
        )


async def resolve(
    services: Services, actor: Actor, key: int | str, expected: int | None = None
) -> Job:
    """Let a parked or quarantined job run again, and end the failures and misses of any job.

    A parked job keeps its cursor: its misfire policy decides on the slots that passed.
    """
    actor.require("write")
    found = await find(services, actor, key)
    problems = await Examiner(services.store, services.clock.now_us()).problems(found)

    def apply(job: Job, now_us: int) -> Job:
        if not (job.parked or job.quarantined or job.failures or problems):
            return job
        next_us = job.next_slot_us
        if job.enabled and next_us is None:
            next_us = first_slot(job, now_us)
        return msgspec.structs.replace(
            job, parked="", quarantined="", failures=0, next_slot_us=next_us
        )

    resolved = await _swap(services, _Request(actor, "job.resolve", expected), found, apply)
    if threads := await lingering.of_job(services, found):
        await services.store.end_lingering(threads)
    if resolved is not found:
        await note_resolved(services.store, found.id, resolved.updated_us)
    return resolved


async def delete(
    services: Services,
    actor: Actor,
    key: int | str,
    expected: int | None = None,
    *,
    checks_rights: bool = True,
) -> None:
    """Delete a job with its runs. Raises NotFoundError, VersionMismatch, and as ``create``."""
    actor.require("write")
    job = await find(services, actor, key)
    _refuse_copy(actor, job)
    _check_version(job, expected)
    if checks_rights and not job.copy_of:
        await control.approve(services, actor, [(job.project_id, rights.Edit(job, None))])
    copied = await copies(services, job) if job.definition.on_each else ()
    store = audited_store(
        services, actor, "job.delete", job, target=job.id, project_id=job.project_id
    )
    try:
        await store.delete_job(job.id, expected)
    except StoreConflict as error:
        raise VersionMismatch(error.message, hint=error.hint) from error
    await deletions.record(services, actor, job)
    await lingering.warn_after_deletion(services, job)
    services.hints.changed(Change(jobs=(job.id,)))
    for copy in copied:
        with contextlib.suppress(NotFoundError):
            await delete(services, MACHINES, copy.id)


async def _project(services: Services, actor: Actor, draft: Draft) -> Project:
    if draft.project is None:
        return await projects.default(services, actor)
    try:
        return await projects.find(services, actor, draft.project)
    except NotFoundError as error:
        problem = FieldProblem("/project", error.message, hint="create it: POST /projects")
        raise NotFoundError(error.message, hint=error.hint, problems=(draft.at(problem),)) from None


def _check(
    services: Services,
    drafts: Sequence[Draft],
    uuids: Sequence[str],
    now_us: int,
    stored: Job | None = None,
    *,
    only_schedules: bool = False,
) -> list[int | None]:
    """Return each draft's first slot after now. Raises every problem at once."""
    problems: list[FieldProblem] = []
    schedule_error: ScheduleError | None = None
    firsts: list[int | None] = []
    for draft, uuid in zip(drafts, uuids, strict=True):
        check_budget(f"job {draft.definition.name!r:.80}")
        known = None if stored is None else stored.definition
        if not only_schedules:
            problems += [draft.at(one) for one in job_problems(services, draft.definition, known)]
        first: int | None = None
        if stored is not None and not reschedules(stored.definition, draft.definition):
            first = first_slot(stored, now_us) if draft.enabled else None
        else:
            created_us = now_us if stored is None else stored.created_us
            after_us = now_us if stored is None else max(now_us, stored.ranged_until_us)
            first, invalid = schedule_problem(draft.definition, uuid, created_us, after_us)
            invalid = _new_text_error(draft.definition, known) or invalid
            if isinstance(invalid, ScheduleError):
                schedule_error = invalid
                problems.append(draft.at(schedule_field(invalid)))
            elif invalid is not None and not (
                invalid.code == "never_runs"
                and (
                    draft.may_have_ended
                    or (stored and has_its_run(stored, draft.definition, now_us))
                )
            ):
                problems.append(draft.at(invalid))
        firsts.append(first)
    problems += _duplicates(drafts)
    if problems:
        raise _refusal(problems, schedule_error)
    return firsts


def _new_text_error(definition: Definition, stored: Definition | None) -> ScheduleError | None:
    """Return the error of a schedule that only a stored job may keep."""
    stored_texts = () if stored is None else (stored.schedule, stored.override)
    for pointer, text in (("/schedule", definition.schedule), ("/override", definition.override)):
        if text is not None and text not in stored_texts:
            try:
                check_new_text(text)
            except ScheduleError as error:
                return at_field(error, pointer)
    return None


def check_together(services: Services, pairs: Sequence[tuple[Draft, Job | None]]) -> None:
    """Raise every problem of new and changed jobs that storing them one by one would raise.

    Raises ScheduleError for one bad schedule alone, else ValidationError with every field.
    """
    now_us = services.clock.now_us()
    errors: list[UserError] = []
    for draft, job in pairs:
        uuid = "" if job is None else job.uuid
        definition = draft.definition if job is None else restarted(job, draft.definition, now_us)
        checked = _settled(msgspec.structs.replace(draft, definition=definition))
        try:
            _check(services, [checked], [uuid], now_us, job)
        except (ScheduleError, ValidationError) as error:
            errors.append(error)
    if len(errors) == 1:
        raise errors[0]
    if errors:
        raise _refusal([one for error in errors for one in error.problems], None)


def _refusal(problems: list[FieldProblem], schedule: ScheduleError | None) -> UserError:
    if schedule is not None and len(problems) == 1:
        schedule.problems = tuple(problems)
        return schedule
    detail = invalid_fields_text(len(problems))
    return ValidationError(detail, hint=problems[0].hint, problems=tuple(problems[:100]))


def _duplicates(drafts: Sequence[Draft]) -> list[FieldProblem]:
    seen: set[tuple[str, str]] = set()
    problems = []
    for draft in drafts:
        key = (str(draft.project), draft.definition.name)
        if key in seen:
            problem = FieldProblem(
                "/name",
                "is a duplicate in this request",
                hint="give each job its own name",
                code="conflict",
            )
            problems.append(draft.at(problem))
        seen.add(key)
    return problems


def _settled(draft: Draft, stored: Job | None = None) -> Draft:
    definition = settle_override(with_clear_phrases(draft.definition, stored))
    definition = (
        without_pins(definition) if stored is None else with_stored_parts(definition, stored)
    )
    return msgspec.structs.replace(draft, definition=definition)


async def _readable_version(services: Services, job: Job) -> Job:
    """Return the job; if it is quarantined, with the definition stored with its version.

    That definition may be readable if the job's own is damaged, and provides the slots that passed.
    """
    if not job.quarantined:
        return job
    versions = await services.store.job_versions(job.id)
    known = [one.definition for one in versions if one.version == job.version]
    return msgspec.structs.replace(job, definition=known[0]) if known else job


def _check_version(job: Job, expected: int | None) -> None:
    if expected is not None and job.version != expected:
        raise VersionMismatch(
            f"job {job.id} is at version {job.version}, not {expected}",
            hint="read the job again, then repeat the change with its new ETag",
        )


async def _swap(
    services: Services,
    request: _Request,
    job: Job,
    apply: _Apply,
    check_again: Callable[[Job], Awaitable[None]] | None = None,
) -> Job:
    """Store the next version of a job. Every change by a person or a file passes through here."""
    for tried in range(TRIES):
        now_us = services.clock.now_us()
        changed = await services.offload.run(apply, job, now_us)
        # Invalid fields are reported first; the expected version only matters for a valid change.
        _check_version(job, request.expected)
        if changed is job:
            return job
        was = await _readable_version(services, job)
        changed = msgspec.structs.replace(changed, updated_us=now_us)
        changed, undecided, notes = await carried(services, was, changed, now_us, ranges=not tried)
        if changed.enabled or not job.enabled:  # disabling must always work
            quotas.check_bytes(services, request.actor)
        replaced = await earlier_actions.replaced(services, request.actor, job, changed.definition)
        try:
            store = audited_store(services, request.actor, request.what, job)
            stored = await store.change_job(
                changed, job.version, now_us, undecided, replaced=replaced
            )
        except StoreConflict:
            job = await services.store.get_job(job.id)
            if check_again is not None:
                await check_again(job)
            continue
        services.hints.changed(Change(jobs=(job.id,)))
        await quotas.count_bytes(services, request.actor, [stored.definition])
        is_enabled = stored.enabled and not (job.enabled or stored.definition.on_each)
        if is_enabled and stored.definition.active_schedule and stored.next_slot_us is None:
            notes = (*notes, _ENDED.format(stored.name))
        for note in (*change_notes(job.definition, stored.definition), *notes):
            services.warn(note)
        return stored
    raise ConflictError(f"job {job.id} keeps changing", hint="try again")


async def by_ids(services: Services, actor: Actor, ids: Sequence[int]) -> list[Job]:
    """Return those of the jobs that exist in the actor's projects, to show runs or changes."""
    return [job for job in await services.store.get_jobs(ids) if actor.sees(job.project_id)]


async def by_uuid(services: Services, uuid: str) -> Job:
    """Return a job to a caller whose only credential is its uuid. Raises NotFoundError."""
    return await services.store.get_job(uuid)
