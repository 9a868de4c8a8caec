"""Named limits on how many runs of a project's jobs are active at the same time."""

from everbell.domain.errors import FieldProblem, NotFoundError, ValidationError
from everbell.domain.fields import MAX_SHARED_LIMIT
from everbell.domain.job import Job
from everbell.domain.jobs.definition import LIMIT_NAME
from everbell.domain.ledger.marks import STATES
from everbell.domain.projects.project import Limit, Project
from everbell.domain.run import Run
from everbell.domain.runs.run_rules import has_permit
from everbell.ports.observer import Change
from everbell.ports.store import Page, RunFilter
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services, missing
from everbell.usecases.projects import projects

OPEN_MAX = 1000


async def list_all(
    services: Services, actor: Actor, page: Page, project: int | str | None = None
) -> tuple[list[Limit], int]:
    """Return a page of the actor's limits, by project and name, and their total number.

    Raises NotFoundError (project).
    """
    actor.require("read")
    project_ids = await projects.visible_project_ids(services, actor, project)
    limits = await services.store.list_limits(project_ids)
    return limits[page.offset : page.offset + page.limit], len(limits)


async def get(
    services: Services, actor: Actor, name: str, project: int | str | None = None
) -> Limit:
    """Return a limit that was set or that jobs refer to. Raises NotFoundError."""
    actor.require("read")
    return await _find(services, await _project(services, actor, name, project), name)


async def open_runs(services: Services, actor: Actor) -> list[tuple[Run, Job]]:
    """Return the runs that have a permit or are due, of jobs that have limits, oldest first.

    Only the newest ``OPEN_MAX`` unfinished runs are searched.
    """
    actor.require("read")
    states = STATES["running"] + STATES["waiting"]
    now_us = services.clock.now_us()
    where = RunFilter(project_ids=actor.project_ids, states=states, future=False, now_us=now_us)
    runs = await services.store.list_runs(where, OPEN_MAX)
    stored = await services.store.get_jobs(list({run.key.job_id for run in runs}))
    limited = {job.id: job for job in stored if job.definition.limits}
    due = (run for run in reversed(runs) if has_permit(run) or run.due_us <= now_us)
    return [(run, limited[run.key.job_id]) for run in due if run.key.job_id in limited]


async def put(
    services: Services,
    actor: Actor,
    name: str,
    most: int,
    project: int | str | None = None,
    *,
    is_new: bool = False,
) -> Limit:
    """Set how many runs can be active. Active runs continue, even above the limit.

    Raises ValidationError, NotFoundError (project), and with ``is_new`` ConflictError for a limit
    that was set before.
    """
    actor.require("write")
    _check(name, most)
    owner = await projects.named_or_default(services, actor, project)
    limits = await services.store.list_limits((owner.id,))
    before = next((limit for limit in limits if limit.name == name), None)
    store = audited_store(services, actor, "limit.set", before, target=name, project_id=owner.id)
    stored = await store.set_limit(Limit(project_id=owner.id, name=name, most=most), is_new=is_new)
    services.signals.changed(Change())
    return stored


async def delete(
    services: Services, actor: Actor, name: str, project: int | str | None = None
) -> None:
    """Delete a limit. Jobs that name it then run one at a time. Raises NotFoundError."""
    actor.require("write")
    owner = await _project(services, actor, name, project)
    before = await _find(services, owner, name)
    store = audited_store(services, actor, "limit.delete", before, target=name, project_id=owner.id)
    try:
        await store.delete_limit(owner.id, name)
    except NotFoundError:
        raise missing("limit", name) from None
    services.signals.changed(Change())


async def _project(services: Services, actor: Actor, name: str, key: int | str | None) -> Project:
    """Return the project with this key, or the actor's own, or the default one."""
    if key is None:
        key = projects.DEFAULT_PROJECT if actor.project_id is None else actor.project_id
        try:
            return await projects.find(services, actor, key)
        except NotFoundError:
            raise missing("limit", name) from None
    return await projects.find(services, actor, key)


async def _find(services: Services, owner: Project, name: str) -> Limit:
    for limit in await services.store.list_limits((owner.id,)):
        if limit.name == name:
            return limit
    raise missing("limit", name)


def _check(name: str, most: int) -> None:
    problems = []
    if not LIMIT_NAME.fullmatch(name):
        hint = "1 to 64 letters, digits, and . _ -"
        problems.append(FieldProblem("", f"the name is {name[:40]!r}", hint=hint))
    if not 1 <= most <= MAX_SHARED_LIMIT:
        problems.append(FieldProblem("/most", f"is {most}", hint=f"1 to {MAX_SHARED_LIMIT}"))
    if problems:
        raise ValidationError("the limit can't be stored", problems=tuple(problems))
