"""The definitions of deleted jobs in memory."""

from everbell.domain.errors import no_such
from everbell.domain.jobs.deleted import DeletedJob, KeptJob
from support.memory_store.data import Data


class MemoryDeletedJobs:
    """Implements ``everbell.ports.deleted_jobs.DeletedJobStore``."""

    _data: Data

    async def keep_deleted_job(self, deleted: DeletedJob, most: int) -> None:
        """See DeletedJobStore."""
        if deleted.project_id not in self._data.projects:
            raise no_such("project", deleted.project_id)
        for row in self._oldest_deleted(deleted.project_id):
            if row.name == deleted.name:
                del self._data.deleted_jobs[row.job_id]
        self._data.deleted_jobs[deleted.job_id] = deleted
        for row in self._oldest_deleted(deleted.project_id)[:-most]:
            del self._data.deleted_jobs[row.job_id]

    async def find_deleted_jobs(self, key: int | str, project_id: int | None) -> list[DeletedJob]:
        """See DeletedJobStore."""
        rows = [
            row
            for row in self._oldest_deleted(project_id)
            if key in {row.job_id, row.uuid, row.name}
        ]
        return sorted(rows, key=lambda row: row.job_id)

    async def list_deleted_jobs(self, project_id: int | None, since_us: int) -> list[KeptJob]:
        """See DeletedJobStore."""
        return [
            KeptJob(
                job_id=row.job_id,
                project_id=row.project_id,
                name=row.name,
                deleted_us=row.deleted_us,
            )
            for row in reversed(self._oldest_deleted(project_id))
            if row.deleted_us >= since_us
        ]

    async def erase_deleted_job(self, job_id: int) -> None:
        """See DeletedJobStore."""
        self._data.deleted_jobs.pop(job_id, None)

    async def purge_deleted_jobs(self, before_us: int, limit: int) -> int:
        """See DeletedJobStore."""
        expired = [row for row in self._oldest_deleted(None) if row.deleted_us < before_us][:limit]
        for row in expired:
            del self._data.deleted_jobs[row.job_id]
        return len(expired)

    def _oldest_deleted(self, project_id: int | None) -> list[DeletedJob]:
        rows = sorted(
            self._data.deleted_jobs.values(), key=lambda row: (row.deleted_us, row.job_id)
        )
        return [row for row in rows if project_id in {None, row.project_id}]
