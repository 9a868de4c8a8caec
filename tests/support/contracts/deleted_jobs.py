"""The kept definitions of deleted jobs."""

import pytest
from msgspec.structs import replace

from everbell.domain.errors import NotFoundError
from everbell.domain.jobs.deleted import DeletedJob, KeptJob
from everbell.ports.store import Store
from support.contracts.making import NOW, add_job, project

MOST = 2


def deleted_job(job_id: int, name: str, *, project_id: int = 1, at_us: int = NOW) -> DeletedJob:
    """Return a record to be stored."""
    return DeletedJob(
        job_id=job_id,
        uuid=f"uuid-{job_id}",
        project_id=project_id,
        name=name,
        deleted_us=at_us,
        key_id="k1",
        sealed=b"\x00\xffsealed",
    )


class DeletedJobsContract:
    """The methods of ``DeletedJobStore``."""

    async def test_retired_jobs_are_listed_by_project(self, store: Store) -> None:
        job = await add_job(store, "old")
        await add_job(store, "current", project_id=job.project_id)
        await store.change_job(replace(job, enabled=False, is_retired=True), 1, NOW + 5)

        kept = KeptJob(
            job_id=job.id,
            project_id=job.project_id,
            name="old",
            deleted_us=NOW + 5,
            is_retired=True,
        )
        assert await store.list_retired_jobs(None) == [kept]
        assert await store.list_retired_jobs(job.project_id) == [kept]
        assert await store.list_retired_jobs(job.project_id + 1) == []

    async def test_deleted_namesakes_are_kept_until_erased(self, store: Store) -> None:
        await store.add_project(project())
        await store.keep_deleted_job(deleted_job(1, "a"), MOST)
        await store.keep_deleted_job(deleted_job(2, "a"), MOST)
        assert await store.find_deleted_jobs("a", None) == [
            deleted_job(1, "a"),
            deleted_job(2, "a"),
        ]
        assert await store.find_deleted_jobs(2, 1) == [deleted_job(2, "a")]
        assert await store.find_deleted_jobs("uuid-2", 1) == [deleted_job(2, "a")]
        assert await store.find_deleted_jobs(2, 2) == []
        assert await store.find_deleted_jobs(10**30, None) == []
        await store.erase_deleted_job(2)
        assert await store.find_deleted_jobs("a", None) == [deleted_job(1, "a")]

    async def test_each_project_keeps_its_newest_deleted_jobs(self, store: Store) -> None:
        await store.add_project(project())
        await store.add_project(project("other"))
        await store.keep_deleted_job(deleted_job(9, "z", project_id=2, at_us=1), MOST)
        for job_id, name in ((3, "a"), (2, "b"), (1, "c")):
            await store.keep_deleted_job(deleted_job(job_id, name, at_us=NOW - job_id), MOST)
        kept = [name for name in "abcz" if await store.find_deleted_jobs(name, None)]
        assert kept == ["b", "c", "z"]
        assert [job.name for job in await store.list_deleted_jobs(None, 0)] == ["c", "b", "z"]
        assert [job.name for job in await store.list_deleted_jobs(2, 0)] == ["z"]
        assert [job.name for job in await store.list_deleted_jobs(None, NOW - 1)] == ["c"]

    async def test_deleted_jobs_go_with_their_project(self, store: Store) -> None:
        await store.add_project(project())
        await store.keep_deleted_job(deleted_job(1, "a"), MOST)
        await store.delete_project(1)
        assert await store.find_deleted_jobs("a", None) == []
        with pytest.raises(NotFoundError):
            await store.keep_deleted_job(deleted_job(1, "a"), MOST)
