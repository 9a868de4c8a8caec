"""The storage of the definitions of deleted jobs."""

from typing import Protocol

from everbell.domain.jobs.deleted import DeletedJob, KeptJob


class DeletedJobStore(Protocol):
    """The kept definitions of deleted jobs. Deleting their project deletes them."""

    async def keep_deleted_job(self, deleted: DeletedJob, most: int) -> None:
        """Store a record in place of one with its id. Raises NotFoundError (project).

        Only the newest ``most`` records of its project stay.
        """
        ...

    async def find_deleted_jobs(self, key: int | str, project_id: int | None) -> list[DeletedJob]:
        """Return the records with a job id, uuid or name, by job id; None = of all projects."""
        ...

    async def list_deleted_jobs(self, project_id: int | None, since_us: int) -> list[KeptJob]:
        """Return the jobs deleted at or after a time, newest first; None = of all projects."""
        ...

    async def list_retired_jobs(self, project_id: int | None) -> list[KeptJob]:
        """Return the retired jobs without their copies, in any order; None = of all projects."""
        ...

    async def erase_deleted_job(self, job_id: int) -> None:
        """Delete a record, if it exists."""
        ...

    async def purge_deleted_jobs(self, before_us: int, limit: int) -> int:
        """Delete up to ``limit`` records of earlier deletions, oldest first; return how many."""
        ...
