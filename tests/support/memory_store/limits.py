"""Concurrency limits in memory."""

from everbell.domain.errors import ConflictError, no_such
from everbell.domain.job import Job
from everbell.domain.projects.project import Limit
from everbell.domain.runs.run_rules import is_refused
from support.memory_store.audit import noted
from support.memory_store.data import Data


class MemoryLimits:
    """Implements the limits of DefinitionStore."""

    _data: Data

    @noted
    async def set_limit(self, limit: Limit, *, is_new: bool = False) -> Limit:
        """See DefinitionStore."""
        if limit.project_id not in self._data.projects:
            raise no_such("project", limit.project_id)
        if is_new and (limit.project_id, limit.name) in self._data.limits:
            raise ConflictError(f"the limit `{limit.name}` is already set")
        self._data.limits[limit.project_id, limit.name] = limit.most
        return self._counted(limit.project_id, limit.name)

    @noted
    async def delete_limit(self, project_id: int, name: str) -> None:
        """See DefinitionStore."""
        if self._data.limits.pop((project_id, name), None) is None:
            raise no_such("limit", name)

    async def list_limits(self, project_ids: tuple[int, ...] | None) -> list[Limit]:
        """See DefinitionStore."""
        used = {
            (job.project_id, name)
            for job in self._data.jobs.values()
            for name in job.definition.limits
        }
        return [
            self._counted(project_id, name)
            for project_id, name in sorted(used | set(self._data.limits))
            if project_ids is None or project_id in project_ids
        ]

    def _counted(self, project_id: int, name: str) -> Limit:
        jobs = sharing(self._data, project_id, name)
        return Limit(
            project_id=project_id,
            name=name,
            most=self._data.limits.get((project_id, name), 1),
            active=_used(self._data, project_id, name),
            jobs=len(jobs),
        )


def sharing(data: Data, project_id: int, name: str) -> list[Job]:
    """Return the jobs that share a limit."""
    return [
        job
        for job in data.jobs.values()
        if job.project_id == project_id and name in job.definition.limits
    ]


def _used(data: Data, project_id: int, name: str, retry_at_us: int | None = None) -> int:
    lingering = (work for work, limits in data.live_lingering() if name in limits)
    active = sum(
        run.state != "queued" or (data.may_start(run) and not is_refused(run))
        for job in sharing(data, project_id, name)
        for run in data.with_permit(job.id, retry_at_us)
    )
    return active + sum(work.project_id == project_id for work in lingering)


def has_room(data: Data, job: Job, retry_at_us: int | None = None) -> bool:
    """Return whether every limit of the job allows another run."""
    return all(
        _used(data, job.project_id, name, retry_at_us) < data.limits.get((job.project_id, name), 1)
        for name in job.definition.limits
    )
