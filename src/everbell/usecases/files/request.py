"""The jobs of a file, and the project of each."""

from __future__ import annotations

from collections.abc import Mapping

from everbell.domain.cluster.formats import FORMAT
from everbell.domain.errors import (
    FieldProblem,
    NotFoundError,
    ValidationError,
)
from everbell.domain.fields import PLAN_DAYS
from everbell.domain.job import Record
from everbell.domain.records import Project
from everbell.shapes.job import Draft
from everbell.usecases.context import Actor, Services
from everbell.usecases.jobs.renames import Key
from everbell.usecases.projects import projects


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


class FileJob(Record, frozen=True):
    """One job of a file, its project, and the names of the fields that the file sets."""

    draft: Draft
    project: Project
    set_fields: frozenset[str]

    @property
    def key(self) -> Key:
        """What identifies the job."""
        return (self.project.id, self.draft.definition.name)


async def with_projects(services: Services, actor: Actor, request: ApplyRequest) -> list[FileJob]:
    """Return the jobs of a file, in its order. Raises NotFoundError, ValidationError."""
    file_project = None
    if request.project is not None:
        file_project = await projects.find(services, actor, request.project)
    projects_by_key: dict[int | str | None, Project] = {}
    file_jobs = []
    for draft, set_fields in zip(request.drafts, request.given, strict=True):
        if draft.project not in projects_by_key:
            projects_by_key[draft.project] = await _project(services, actor, draft, file_project)
        file_jobs.append(FileJob(draft, projects_by_key[draft.project], set_fields))
    return file_jobs


async def _project(
    services: Services, actor: Actor, draft: Draft, file_project: Project | None
) -> Project:
    if draft.project is None:
        return file_project or await _default(services, actor)
    if file_project is None or draft.project in (
        file_project.id,
        str(file_project.id),
        file_project.uuid,
        file_project.name,
    ):
        try:
            return file_project or await projects.find(services, actor, draft.project)
        except NotFoundError as error:
            hint = f"create it with `everbell project create {draft.project}`"
            problem = draft.at(FieldProblem("/project", error.message, hint=hint))
            raise NotFoundError(error.message, hint=hint, problems=(problem,)) from None
    hint = "remove the project of the file, or that of the job"
    message = f"is {str(draft.project)[:80]!r}, but the file is for {file_project.name!r}"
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
