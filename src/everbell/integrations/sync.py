"""Stores the jobs of a program's code."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

import msgspec

from everbell.core.lookup import all_jobs
from everbell.domain.errors import ConflictError, NotFoundError, StoreConflict
from everbell.domain.job import OUTPUT_TAG, Definition, Job, PythonAction
from everbell.domain.jobs.edits import with_stored_parts
from everbell.domain.records import Project
from everbell.ports.store import JobFilter
from everbell.shapes.job import Draft
from everbell.usecases.context import Actor, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.pipelines.needs_checks import refuse_bad_needs
from everbell.usecases.projects import projects

log = logging.getLogger(__name__)

TRIES = 10
"""How many times to try, because other processes of the program may store the same jobs."""
RETIRED = "the job is no longer in the code of its program"

MayRetire = Callable[[str], bool]
"""Whether to disable the job with this name, which is no longer in the code."""


class Report(msgspec.Struct, frozen=True):
    """Names of the jobs that were created, changed and retired, and the number of the others."""

    created: tuple[str, ...] = ()
    changed: tuple[str, ...] = ()
    retired: tuple[str, ...] = ()
    unchanged: int = 0


async def synchronize(
    services: Services, app: str, project: str, drafts: Mapping[str, Draft], *, retire: MayRetire
) -> Report:
    """Store the jobs of a program's code.

    An override of the schedule stays, and so does whether a job is enabled. Jobs that are no
    longer in the code are disabled if ``retire`` allows it; their runs are kept. Raises
    ConflictError if another job has one of the names.
    """
    actor = Actor(name=f"app:{app}", scopes=("admin",))
    for tried in range(TRIES):
        try:
            return await _once(services, actor, (app, project, drafts), retire=retire)
        except (ConflictError, StoreConflict) as error:
            # Another process of this program is storing the same jobs.
            if tried == TRIES - 1 or isinstance(error, NameTaken):
                raise
            await services.clock.sleep(0.02 * (tried + 1))
    raise AssertionError


class NameTaken(ConflictError):
    """A job of that name exists and does not belong to this program."""


async def _once(
    services: Services,
    actor: Actor,
    what: tuple[str, str, Mapping[str, Draft]],
    *,
    retire: MayRetire,
) -> Report:
    app, project, drafts = what
    home = await _project(services, actor, project)
    stored = await _stored(services, home, app, drafts)
    report = _compare(stored, drafts, retire=retire)
    fresh = [drafts[name] for name in report.created]
    changes = [(drafts[name], stored.get(name)) for name in (*report.created, *report.changed)]
    await refuse_bad_needs(services, home.id, changes, report.retired)
    limit = services.settings.api.max_batch
    for first in range(0, len(fresh), limit):
        await jobs.create(services, actor, fresh[first : first + limit], checks_needs=False)
    for name in report.changed:
        await _adjust(services, actor, stored[name], drafts[name])
    for name in report.retired:
        await _retire(services, actor, stored[name])
        log.warning("job %s is disabled: %s", name, RETIRED)
    return report


async def compare(
    services: Services, app: str, project: str, drafts: Mapping[str, Draft], *, retire: MayRetire
) -> Report:
    """Return what ``synchronize`` would do, without doing it. Raises NameTaken."""
    try:
        home = await services.store.get_project(project)
    except NotFoundError:
        return Report(created=tuple(drafts))
    stored = await _stored(services, home, app, drafts)
    return _compare(stored, drafts, retire=retire)


def _compare(
    stored: Mapping[str, Job], drafts: Mapping[str, Draft], *, retire: MayRetire
) -> Report:
    created = tuple(name for name in drafts if name not in stored)
    changed = tuple(
        name
        for name, job in stored.items()
        if name in drafts and _wanted(job, drafts[name]) != (job.definition, job.enabled)
    )
    gone = [job for name, job in stored.items() if name not in drafts and not _retired(job)]
    return Report(
        created=created,
        changed=changed,
        retired=tuple(job.name for job in gone if retire(job.name)),
        unchanged=len(drafts) - len(created) - len(changed),
    )


async def _project(services: Services, actor: Actor, name: str) -> Project:
    if name == projects.DEFAULT_PROJECT:
        return await projects.default(services, actor)
    try:
        return await projects.get(services, actor, name)
    except NotFoundError:
        return await projects.create(services, actor, name)


async def _stored(
    services: Services, home: Project, app: str, drafts: Mapping[str, Draft]
) -> dict[str, Job]:
    """Return the program's jobs by name. Raises NameTaken."""
    found: dict[str, Job] = {}
    async for job in all_jobs(services.store, JobFilter(project_ids=(home.id,))):
        action = job.definition.action
        if isinstance(action, PythonAction) and action.app == app:
            found[job.name] = job
        elif job.name in drafts:
            raise NameTaken(
                f"project {home.name!r} has a job {job.name!r} that this program didn't create",
                hint="rename the job in the code, or delete the other one",
            )
    return found


async def _adjust(services: Services, actor: Actor, job: Job, draft: Draft) -> None:
    """Update a stored job from the code."""

    def edit(now: Job) -> Draft:
        definition, enabled = _wanted(now, draft)
        return msgspec.structs.replace(draft, definition=definition, enabled=enabled)

    await jobs.change(services, actor, job.id, edit, checks_needs=False)


def _wanted(job: Job, draft: Draft) -> tuple[Definition, bool]:
    """Return the definition from the code with people's changes, and whether the job is enabled."""
    tags = [tag for tag in draft.definition.tags if tag != OUTPUT_TAG]
    tags += [OUTPUT_TAG] if OUTPUT_TAG in job.definition.tags else []
    definition = msgspec.structs.replace(
        draft.definition, override=job.definition.override, tags=tuple(tags)
    )
    if not definition.repeat and definition.start_us is None:
        # A job that runs once counts from its creation, or from its last change of schedule.
        definition = msgspec.structs.replace(definition, start_us=job.definition.start_us)
    definition = with_stored_parts(definition, job)
    return definition, draft.enabled if _retired(job) else job.enabled


def _retired(job: Job) -> bool:
    action = job.definition.action
    return isinstance(action, PythonAction) and bool(action.retired)


async def _retire(services: Services, actor: Actor, job: Job) -> None:
    def edit(now: Job) -> Draft:
        gone = msgspec.structs.replace(now.definition.action, retired=RETIRED)
        definition = msgspec.structs.replace(now.definition, action=gone)
        return Draft(definition=definition, enabled=False)

    await jobs.change(services, actor, job.id, edit, checks_needs=False)
