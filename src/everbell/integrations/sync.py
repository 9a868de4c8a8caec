"""Stores the jobs of a program's code.

A draft is a job as the code declares it. To retire a job is to disable it because it is no longer
in the code. To restore a job is to undo that when the code declares the job again.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from everbell.core.lookup import all_jobs
from everbell.domain.errors import (
    OLDER_NODE,
    ConflictError,
    NotFoundError,
    StoreConflict,
    ValidationError,
)
from everbell.domain.job import OUTPUT_TAG, Job, PythonAction
from everbell.domain.jobs.edits import with_stored_parts
from everbell.domain.records import Project
from everbell.integrations import declare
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
RETIRED_WHILE_DISABLED = f"{RETIRED}, and was disabled before"


class Report(msgspec.Struct, frozen=True):
    """Names of the jobs that were created, changed and retired, and the number of the others."""

    created: tuple[str, ...] = ()
    changed: tuple[str, ...] = ()
    retired: tuple[str, ...] = ()
    unchanged: int = 0


class NameTaken(ConflictError):
    """A job of that name exists and does not belong to this program."""


class _Unchanged(Exception):
    """Another process has made the same change."""


class StoredJobs:
    """The jobs of the program ``app`` in the database. Several processes may change them at once.

    An override of the schedule stays, and so does whether a job is enabled.
    """

    def __init__(self, services: Services, app: str, project: str) -> None:
        self._services = services
        self._app = app
        self._project = project
        self._actor = Actor(name=f"app:{app}", scopes=("admin",))

    async def _project_id(self) -> int | None:
        try:
            return (await self._services.store.get_project(self._project)).id
        except NotFoundError:
            return None

    async def named(self, names: Iterable[str]) -> dict[str, Job]:
        """Return the jobs of the project that have these names, whoever created them."""
        if (project_id := await self._project_id()) is None:
            return {}
        keys = [(project_id, name) for name in names]
        named = await self._services.store.named_jobs(keys) if keys else []
        return {job.name: job for job in named if not job.copy_of}

    async def all(self, of: str | None) -> AsyncIterator[Job]:
        """Yield the schedules that were added to a job; "" = the declared jobs, None = both."""
        if (project_id := await self._project_id()) is not None:
            where = JobFilter(project_ids=(project_id,), of=of, without_copies=True)
            async for job in all_jobs(self._services.store, where):
                if action_of(job).app == self._app:
                    yield job

    async def compare(self, drafts: Mapping[str, Draft]) -> Report:
        """Return what ``store`` would do, without doing it. Raises NameTaken."""
        return self._compare(await self.named(drafts), drafts)

    def _compare(self, stored: Mapping[str, Job], drafts: Mapping[str, Draft]) -> Report:
        for name, job in stored.items():
            if (action_of(job).app, action_of(job).of) != (self._app, action_of(drafts[name]).of):
                why = "this program didn't create"
                if action_of(job).app == self._app:
                    why = "this program uses for something else"
                raise NameTaken(
                    f"project {self._project!r} has a job {name!r} that {why}",
                    hint="rename the job in the code, or delete the other one",
                )
        created = tuple(name for name in drafts if name not in stored)
        changed = tuple(
            name for name in drafts if name in stored and differs(stored[name], drafts[name])
        )
        return Report(created, changed, unchanged=len(drafts) - len(created) - len(changed))

    async def store(self, drafts: Mapping[str, Draft], gone: Sequence[Job] = ()) -> Report:
        """Create and update jobs, and retire those that are ``gone`` from the code.

        Raises NameTaken, ValidationError, ScheduleError, LimitError, ConflictError.
        """
        for tried in range(1, TRIES):
            try:
                return await self._store_once(drafts, gone)
            except (ConflictError, NotFoundError, StoreConflict) as error:
                codes = {problem.code for problem in getattr(error, "problems", ())}
                if isinstance(error, NameTaken) or OLDER_NODE in codes:
                    raise
                await self._services.clock.sleep(0.02 * tried)
        return await self._store_once(drafts, gone)

    async def _store_once(self, drafts: Mapping[str, Draft], gone: Sequence[Job]) -> Report:
        services = self._services
        project_id = await self._project_id() or (await self._create_project()).id
        stored = await self.named(drafts)
        report = replace(self._compare(stored, drafts), retired=tuple(job.name for job in gone))
        changes = [(drafts[name], stored.get(name)) for name in (*report.created, *report.changed)]
        await refuse_bad_needs(services, project_id, changes, report.retired)
        for draft, job in changes:
            _check(services, draft, job)
        new_drafts = [drafts[name] for name in report.created]
        limit = services.settings.api.max_batch
        for first in range(0, len(new_drafts), limit):
            batch = new_drafts[first : first + limit]
            for job in await jobs.create(services, self._actor, batch, checks_needs=False):
                _warn_if_ended(job)
        for name in report.changed:
            await self.update(stored[name], lambda job: drafts[job.name])
        for job in gone:
            await self.retire(job)
            log.warning("job %s is disabled: %s", job.name, RETIRED)
        return report

    async def _create_project(self) -> Project:
        if self._project == projects.DEFAULT_PROJECT:
            return await projects.default(self._services, self._actor)
        return await projects.create(self._services, self._actor, self._project)

    async def update(self, job: Job, draft_of: Callable[[Job], Draft]) -> None:
        """Update or restore a job. ``draft_of`` returns it as the code wants it."""

        def edit(latest: Job) -> Draft:
            if latest.name != job.name or not differs(latest, draft := draft_of(latest)):
                raise _Unchanged
            return _wanted(latest, draft)

        with contextlib.suppress(_Unchanged):
            changed = await self._change(job, edit)
            if changed.definition.schedule != job.definition.schedule:
                _warn_if_ended(changed)

    async def retire(self, job: Job) -> None:
        """Disable a job, and note that it is no longer in the code. Its runs are kept."""

        def edit(latest: Job) -> Draft:
            if action_of(latest).retired or action_of(latest).app != self._app:
                raise _Unchanged
            why = RETIRED if latest.enabled else RETIRED_WHILE_DISABLED
            action = replace(action_of(latest), retired=why)
            return Draft(definition=replace(latest.definition, action=action), enabled=False)

        with contextlib.suppress(_Unchanged, NotFoundError):
            await self._change(job, edit)

    async def _change(self, job: Job, edit: jobs.Edit) -> Job:
        return await jobs.change(self._services, self._actor, job.id, edit, checks_needs=False)


def action_of(job: Job | Draft) -> PythonAction:
    """Return the action of a job; an empty one if it has another kind."""
    action = job.definition.action
    return action if isinstance(action, PythonAction) else PythonAction(function="")


def differs(job: Job, draft: Draft) -> bool:
    """Return whether storing a draft would change the job."""
    wanted = _wanted(job, draft)
    return (wanted.definition, wanted.enabled) != (job.definition, job.enabled)


def _wanted(job: Job, draft: Draft) -> Draft:
    """Return the job from the code, with the changes that people made to the stored job."""
    tags = [tag for tag in draft.definition.tags if tag != OUTPUT_TAG]
    tags += [OUTPUT_TAG] if OUTPUT_TAG in job.definition.tags else []
    definition = replace(draft.definition, override=job.definition.override, tags=tuple(tags))
    keeps_enabled = action_of(job).retired in {"", RETIRED_WHILE_DISABLED}
    enabled = job.enabled if keeps_enabled else draft.enabled
    return replace(draft, definition=with_stored_parts(definition, job), enabled=enabled)


def _check(services: Services, draft: Draft, job: Job | None) -> None:
    """Raise the problems of a job with its name, because a traceback shows only the message."""
    try:
        jobs.check_together(services, [(draft if job is None else _wanted(job, draft), job)])
    except ValidationError as error:
        raise declare.refusal(draft, error.problems) from None


def _warn_if_ended(job: Job) -> None:
    if job.enabled and job.definition.active_schedule and job.next_slot_us is None:
        log.warning("job %s never runs: its schedule has no time in the future", job.name)
