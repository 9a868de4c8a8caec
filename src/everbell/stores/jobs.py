"""The shared operations (``stores.sql``) on jobs and their versions.

Each database adds, changes and lists jobs in its own ``jobs`` module, because their tables and
locks differ. Each edit of a job adds a *version*: a row that keeps the schedule and policies of
that time, so that earlier slots can still be explained.
"""

from collections.abc import Sequence

from everbell.domain.database.stored import CURRENT, decode, outline
from everbell.domain.errors import no_such
from everbell.domain.job import Job, JobVersion
from everbell.stores import conditions, rows
from everbell.stores.sql import Sql, find_row

# The first version of a job has the text CURRENT until the job is edited, which saves space.
_VERSIONS = f"""
    SELECT v.job_id, v.version, since_us, v.enabled, name,
        CASE v.definition WHEN '{CURRENT}' THEN d.definition ELSE v.definition END
    FROM job_versions v
    JOIN jobs ON jobs.id = v.job_id
    LEFT JOIN definitions d ON d.job_id = v.job_id
"""


async def get_job(sql: Sql, key: int | str) -> Job:
    """See DefinitionStore.get_job."""
    query = f"SELECT {rows.JOB} FROM jobs LEFT JOIN definitions ON job_id = id"
    row = await find_row(sql, query, key, ("uuid",))
    if row is None:
        raise no_such("job", key)
    return rows.job(row)


async def jobs_with_work(sql: Sql, ids: Sequence[int]) -> dict[int, bool]:
    """Return, for each of these jobs that exists, whether it has a next slot or unfinished run."""
    dialect = sql.dialect
    query = t"""
        SELECT id, next_slot_us IS NOT NULL
            OR EXISTS (
                SELECT 1 FROM {dialect.runs_of_job("jobs.id", "runs_waiting"):sql} own
                WHERE state = 'queued'
            )
            OR EXISTS (
                SELECT 1 FROM {dialect.runs_of_job("jobs.id", "runs_active"):sql} own
                WHERE state IN {rows.ACTIVE_STATES:sql}
            )
        FROM jobs WHERE id {ids:in}
    """
    job_rows = await sql.rows(query)
    return {job_id: bool(has_work) for job_id, has_work in job_rows}


async def has_several_projects(sql: Sql) -> bool:
    """Return whether jobs of more than one project are stored."""
    table, owner = ("jobs", "project_id") if sql.dialect.is_sqlite else ("definitions", "owner_id")
    # Two subqueries, because SQLite only uses the index for a single min or max.
    query = f"SELECT (SELECT min({owner}) FROM {table}) < (SELECT max({owner}) FROM {table})"
    return bool(await sql.value(query))


async def job_versions(sql: Sql, job_id: int) -> list[JobVersion]:
    """See DefinitionStore.job_versions."""
    versions = await versions_of_jobs(sql, [job_id])
    return versions[job_id]


async def versions_of_jobs(sql: Sql, job_ids: Sequence[int]) -> dict[int, list[JobVersion]]:
    """See BulkStore.versions_of_jobs."""
    query = t"{_VERSIONS:sql} WHERE v.job_id {job_ids:in} ORDER BY v.job_id, v.version"
    versions: dict[int, list[JobVersion]] = {job_id: [] for job_id in job_ids}
    for job_id, number, since_us, enabled, name, text in await sql.rows(query):
        definition, _ = decode(text, name)
        version = JobVersion(
            job_id=job_id,
            version=number,
            since_us=since_us,
            enabled=bool(enabled),
            # Without the action, check and data, which may have passwords that were replaced since.
            definition=outline(definition),
        )
        versions[job_id].append(version)
    return versions


async def recount_holds(sql: Sql, job_id: int) -> None:
    """Correct ``jobs.held``, the count of a job's holds, after an edit.

    An alert is a job too, but the hold of a project doesn't stop it. So the count can change if an
    edit turns a job into an alert, or back.
    """
    update = t"""
        UPDATE jobs SET held = {conditions.HELD:sql}
        WHERE id = {job_id} AND held <> {conditions.HELD:sql}
    """
    await sql.execute(update)


async def set_confined(sql: Sql, job_id: int, is_confined: bool) -> None:
    """Store whether a caller of one project has chosen a job's address."""
    await sql.execute(t"UPDATE jobs SET is_confined = {is_confined} WHERE id = {job_id}")


async def keep_versions(sql: Sql, job_id: int, text: str) -> None:
    """Give ``text`` to the versions that refer to the job's definition, before that is replaced."""
    update = t"""
        UPDATE job_versions SET definition = {text}
        WHERE job_id = {job_id} AND definition = {CURRENT}
    """
    await sql.execute(update)
