"""Projects: namespaces of jobs."""

import contextlib
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from everbell.core.lookup import all_jobs
from everbell.domain import meta_keys
from everbell.domain.errors import (
    ConflictError,
    ForbiddenError,
    NotFoundError,
    StoreConflict,
    ValidationError,
)
from everbell.domain.jobs.job_rules import description_problems, name_problems
from everbell.domain.projects.hints import DEFAULT_PROJECT as DEFAULT_PROJECT  # noqa: PLC0414
from everbell.domain.projects.project import Project
from everbell.domain.questions import Doubt
from everbell.domain.rights.access import parse_rule
from everbell.ports.clock import Clock, Entropy
from everbell.ports.idempotent_responses import Receipt
from everbell.ports.observer import Change
from everbell.ports.store import DefinitionStore, JobFilter, Page
from everbell.usecases.audit import audited_store, keep_name
from everbell.usecases.context import Actor, Services, VersionMismatch, as_key, missing
from everbell.usecases.ids import uuid7
from everbell.usecases.projects.project_keys import credentials_of

_ABOUT_DEFAULT = "Jobs that name no project"
TRIES = 5
"""How many times to try a change that conflicts with other requests."""


async def create(
    services: Services,
    actor: Actor,
    name: str,
    description: str = "",
    uuid: str = "",
    *,
    receipt: Receipt | None = None,
) -> Project:
    """Store a new project. Raises ForbiddenError, ValidationError, ConflictError."""
    actor.require("write")
    actor.require_all_projects("create projects")
    _check(name, description)
    _require_for_rules(services, actor, name, uuid)
    now_us = services.clock.now_us()
    return await audited_store(services, actor, "project.create", receipt=receipt).add_project(
        Project(
            id=0,
            uuid=uuid or uuid7(services.clock, services.entropy),
            name=name,
            description=description,
            created_us=now_us,
            updated_us=now_us,
        )
    )


async def get(services: Services, actor: Actor, key: int | str) -> Project:
    """Return a project by id, uuid or name. Raises ForbiddenError, NotFoundError."""
    actor.require("read")
    return await find(services, actor, key)


async def find(services: Services, actor: Actor, key: int | str) -> Project:
    """Look up a project for a use case that checks its own scope. Raises NotFoundError."""
    try:
        project = await services.store.get_project(as_key(key))
    except NotFoundError:
        if not isinstance(key, str) or as_key(key) == key:
            raise missing("project", key) from None
        # The name may consist of digits.
        try:
            project = await services.store.get_project(key)
        except NotFoundError:
            raise missing("project", key) from None
    if not actor.sees(project.id):
        raise missing("project", key)
    return project


async def list_all(services: Services, actor: Actor, page: Page) -> tuple[list[Project], int]:
    """Return a page of the actor's projects, and their total number."""
    actor.require("read")
    return await services.store.list_projects(actor.project_ids, page)


async def change(
    services: Services,
    actor: Actor,
    key: int | str,
    *,
    name: str | None = None,
    description: str | None = None,
    expected_us: int | None = None,
) -> Project:
    """Change name or description; with ``expected_us`` only if that was the last change.

    Raises NotFoundError, ForbiddenError, ValidationError, ConflictError, VersionMismatch, Question.
    """
    actor.require("write")
    for _ in range(TRIES):
        project = await find(services, actor, key)
        changed = msgspec.structs.replace(
            project,
            name=project.name if name is None else name,
            description=project.description if description is None else description,
            # Strictly later, because it identifies this state of the project.
            updated_us=max(services.clock.now_us(), project.updated_us + 1),
        )
        is_renamed = changed.name != project.name
        if is_renamed:
            # A conflict with a name that is taken would reveal the names of other projects.
            actor.require_all_projects("rename it")
            _require_for_rules(services, actor, project.name, changed.name)
        _check(changed.name, changed.description)
        if is_renamed and project.name == DEFAULT_PROJECT:
            text = f"new jobs that name no project will go to a new, empty project `{project.name}`"
            services.confirm("rename", "the default project", [Doubt("renames default", text)])
        store = audited_store(services, actor, "project.change", project)
        known_us = project.updated_us if expected_us is None else expected_us
        try:
            stored = await store.change_project(changed, known_us)
        except StoreConflict as error:
            if expected_us is not None:
                raise VersionMismatch(error.statement, hint=error.advice) from error
        else:
            services.signals.changed(Change())  # nodes cache the name
            return stored
    raise ConflictError(f"project {str(key)[:80]!r} keeps changing", hint="try again")


async def delete(
    services: Services, actor: Actor, key: int | str, expected_us: int | None = None
) -> None:
    """Delete a project without jobs. Its keys and agents end, which only an administrator may do.

    Its retired jobs are deleted with it.
    Raises NotFoundError, ForbiddenError, ConflictError, VersionMismatch.
    """
    actor.require("write")
    project = await find(services, actor, key)
    actor.require_all_projects("delete it")
    _require_for_rules(services, actor, project.name, project.uuid)
    credentials = await credentials_of(services, project)
    if credentials and not actor.has("admin"):
        message = f"project {project.name!r} has keys, agents or people, which would end with it"
        raise ForbiddenError(message, hint="ask an administrator to delete it")
    if expected_us in {None, project.updated_us}:
        await _delete_retired_jobs(services, actor, project.id)
    store = audited_store(
        services, actor, "project.delete", project, target=project.id, project_id=project.id
    )
    try:
        await store.delete_project(project.id, expected_us)
        await keep_name(services, "project", project.id, project.name)
    except StoreConflict as error:
        raise VersionMismatch(error.statement, hint=error.advice) from error
    # The store has archived the credentials with the project. To give each an entry in the audit
    # log, write it again unchanged. With the target "", that entry has the credential's id.
    for credential in credentials:
        action = "credential.revoke" if credential.kind == "key" else f"{credential.kind}.remove"
        target = credential.name if credential.kind == "agent" else ""
        if credential.kind == "person":
            await keep_name(services, "person", credential.id, credential.name)
        archived = await services.store.get_credential(credential.id)
        store = audited_store(services, actor, action, credential, target=target)
        await store.change_credential(archived, archived)


async def _delete_retired_jobs(services: Services, actor: Actor, project_id: int) -> None:
    """Delete the retired jobs of a project, unless it has other jobs."""
    of_project = JobFilter(project_ids=(project_id,))
    others = replace(of_project, retired=False, without_copies=True)
    _, other_count = await services.store.list_jobs(others, Page(limit=0, most_counted=1))
    if other_count:
        return
    async for job in all_jobs(services.store, replace(of_project, retired=True)):
        store = audited_store(
            services, actor, "job.delete", job, target=job.id, project_id=project_id
        )
        # The project stays if a job has just returned.
        with suppress(NotFoundError, StoreConflict):
            await store.delete_job(job.id, job.version)


def _require_for_rules(services: Services, actor: Actor, *names: str) -> None:
    """Raise ForbiddenError unless the actor may decide which project has one of these names.

    Access rules name their projects, so a name gives people rights.
    """
    names_in_rules = {parse_rule(text).project for text in services.settings.sign_in.access}
    for name in names:
        if name and name in names_in_rules and not actor.has("admin"):
            hint = "only an administrator can create, rename or delete such a project"
            raise ForbiddenError(f"an access rule names the project {name!r}", hint=hint)


async def default(services: Services, actor: Actor) -> Project:
    """Return the default project. It is created on first use."""
    if actor.project_id is not None:
        return await find(services, actor, actor.project_id)
    try:
        return await services.store.get_project(DEFAULT_PROJECT)
    except NotFoundError:
        pass
    try:
        return await create(services, actor, DEFAULT_PROJECT, _ABOUT_DEFAULT)
    except ConflictError:
        return await services.store.get_project(DEFAULT_PROJECT)


async def make_default(store: DefinitionStore, clock: Clock, entropy: Entropy) -> None:
    """Create the default project of a new store, once: it may be renamed or deleted later.

    Several processes can do this at the same time.
    """
    if await store.read_current_meta(meta_keys.DEFAULT_PROJECT):
        return
    now_us = clock.now_us()
    new = Project(
        id=0,
        uuid=uuid7(clock, entropy),
        name=DEFAULT_PROJECT,
        description=_ABOUT_DEFAULT,
        created_us=now_us,
        updated_us=now_us,
    )
    with contextlib.suppress(ConflictError):
        await store.add_project(new)
    await store.insert_meta(meta_keys.DEFAULT_PROJECT, "yes")


async def named_or_default(services: Services, actor: Actor, key: int | str | None) -> Project:
    """Return the given project, or the default one. Raises NotFoundError."""
    if key is None:
        return await default(services, actor)
    return await find(services, actor, key)


async def visible_project_ids(
    services: Services, actor: Actor, key: int | str | None
) -> tuple[int, ...] | None:
    """Return the filter of a list: the given project, or all that the actor can see.

    Raises NotFoundError.
    """
    if key is None:
        return actor.project_ids
    project = await find(services, actor, key)
    return (project.id,)


async def by_ids(services: Services, ids: set[int]) -> dict[int, Project]:
    """Return the projects that exist, by id."""
    if not ids:
        return {}
    projects, _ = await services.store.list_projects(tuple(sorted(ids)), Page(limit=len(ids)))
    return {project.id: project for project in projects}


def _check(name: str, description: str) -> None:
    problems = (*name_problems(name), *description_problems(description))
    if problems:
        raise ValidationError("the project can't be stored", problems=problems)
