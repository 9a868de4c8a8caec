"""The shared operations (``stores.sql``) on the encrypted definitions of deleted jobs."""

from typing import Any

from msgspec.structs import astuple

from everbell.domain.jobs.deleted import DeletedJob, KeptJob
from everbell.stores import rows
from everbell.stores.conditions import RETIRED_IDS
from everbell.stores.projects import require_project
from everbell.stores.sql import Sql

_COLUMNS = "job_id, uuid, project_id, name, deleted_us, key_id, sealed, is_confined"


async def keep_deleted_job(sql: Sql, deleted: DeletedJob, most: int) -> None:
    """See DeletedJobStore.keep_deleted_job."""
    await require_project(sql, deleted.project_id)
    await erase_deleted_job(sql, deleted.job_id)
    await sql.execute(t"INSERT INTO deleted_jobs ({_COLUMNS:sql}) VALUES ({astuple(deleted):each})")
    delete_oldest = t"""
        DELETE FROM deleted_jobs
        WHERE project_id = {deleted.project_id} AND (deleted_us, job_id) <= (
            -- The newest row beyond the limit, if there is one.
            SELECT deleted_us, job_id FROM deleted_jobs WHERE project_id = {deleted.project_id}
            ORDER BY deleted_us DESC, job_id DESC LIMIT 1 OFFSET {most}
        )
    """
    await sql.execute(delete_oldest)


async def find_deleted_jobs(sql: Sql, key: int | str, project_id: int | None) -> list[DeletedJob]:
    """See DeletedJobStore.find_deleted_jobs."""
    if isinstance(key, int) and rows.possible_id(key) is None:
        return []
    has_key = t"job_id = {key}" if isinstance(key, int) else t"(name = {key} OR uuid = {key})"
    query = (
        t"SELECT {_COLUMNS:sql} FROM deleted_jobs"
        t" WHERE {has_key} AND project_id = coalesce({project_id}, project_id) ORDER BY job_id"
    )
    matching = await sql.rows(query)
    return [_deleted_job(row) for row in matching]


def _deleted_job(row: Any) -> DeletedJob:
    values = rows.named(_COLUMNS, row)
    values["is_confined"] = bool(values["is_confined"])  # SQLite returns a number
    return DeletedJob(**values)


async def list_deleted_jobs(sql: Sql, project_id: int | None, since_us: int) -> list[KeptJob]:
    """See DeletedJobStore.list_deleted_jobs."""
    columns = "job_id, project_id, name, deleted_us"
    query = (
        t"SELECT {columns:sql} FROM deleted_jobs"
        t" WHERE project_id = coalesce({project_id}, project_id) AND deleted_us >= {since_us}"
        t" ORDER BY deleted_us DESC, job_id DESC"
    )
    matching = await sql.rows(query)
    return [KeptJob(**rows.named(columns, row)) for row in matching]


async def list_retired_jobs(sql: Sql, project_id: int | None) -> list[KeptJob]:
    """See DeletedJobStore.list_retired_jobs."""
    query = t"""
        SELECT id, project_id, name, updated_us FROM jobs JOIN definitions ON job_id = id
        WHERE id IN ({RETIRED_IDS:sql}) AND copy_of = 0
        AND project_id = coalesce({project_id}, project_id)
    """
    return [
        KeptJob(job_id=job_id, project_id=owner_id, name=name, deleted_us=at_us, is_retired=True)
        for job_id, owner_id, name, at_us in await sql.rows(query)
    ]


async def erase_deleted_job(sql: Sql, job_id: int) -> None:
    """See DeletedJobStore.erase_deleted_job."""
    await sql.execute(t"DELETE FROM deleted_jobs WHERE job_id = {job_id}")
