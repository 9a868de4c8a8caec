"""Stores the limits that jobs of a project share by name, on all databases.

A limit caps how many runs of these jobs may be active at once. The table ``limits`` has the maximum
of each limit that was set. ``job_limits`` has a row for each job and each limit that the job names.
A limit exists if it is in either table.
"""

from collections.abc import Sequence
from string.templatelib import Template

from everbell.domain.errors import ConflictError, no_such
from everbell.domain.job import Job
from everbell.domain.projects.project import Limit
from everbell.stores import permits
from everbell.stores.projects import require_project
from everbell.stores.sql import Sql
from everbell.stores.statements import limited_to

_JOBS = "(SELECT count(*) FROM job_limits u WHERE u.project_id = l.project_id AND u.name = l.name)"


async def set_limit(sql: Sql, limit: Limit, *, is_new: bool = False) -> Limit:
    """See LimitStore.set_limit."""
    await require_project(sql, limit.project_id)
    if_set = "NOTHING" if is_new else "UPDATE SET most = excluded.most"
    values = (limit.project_id, limit.name, limit.most)
    insert = (
        t"INSERT INTO limits (project_id, name, most) VALUES ({values:each})"
        t" ON CONFLICT (project_id, name) DO {if_set:sql}"
    )
    if not await sql.change(insert):
        raise ConflictError(f"the limit `{limit.name}` is already set")
    [stored] = await _list(sql, t"project_id = {limit.project_id} AND name = {limit.name}")
    return stored


async def delete_limit(sql: Sql, project_id: int, name: str) -> None:
    """See LimitStore.delete_limit."""
    delete = t"DELETE FROM limits WHERE project_id = {project_id} AND name = {name}"
    if not await sql.change(delete):
        raise no_such("limit", name)


async def list_limits(sql: Sql, project_ids: tuple[int, ...] | None) -> list[Limit]:
    """See LimitStore.list_limits."""
    return await _list(sql, limited_to("project_id", project_ids))


async def _list(sql: Sql, condition: Template) -> list[Limit]:
    # Besides active runs, queued retries and work that outlives its attempt (`lingering`) use a
    # limit. A database that isn't upgraded yet may lack that table, so there we count active runs.
    has_lingering = await sql.has_table("lingering")
    count = permits.taken_of_limit if has_lingering else permits.active_of_limit
    in_use = count(sql.dialect)
    query = t"""
        SELECT project_id, name, {permits.MAXIMUM:sql}, {in_use:sql}, {_JOBS:sql}
        FROM (SELECT project_id, name FROM limits UNION SELECT project_id, name FROM job_limits) l
        WHERE {condition} ORDER BY project_id, name
    """
    return [
        Limit(project_id=project_id, name=name, most=most, active=active, jobs=jobs)
        for project_id, name, most, active, jobs in await sql.rows(query)
    ]


async def name_limits(sql: Sql, jobs: Sequence[Job]) -> None:
    """Store which limits these jobs name, and in ``jobs.limited`` whether they name any."""
    is_given = t"{[job.id for job in jobs]:in}"
    await sql.execute(t"DELETE FROM job_limits WHERE job_id {is_given}")
    uses = [
        (job.project_id, name, job.id)
        for job in jobs
        for name in dict.fromkeys(job.definition.limits)
    ]
    if uses:
        given = sql.dialect.given("project name:text job", uses)
        insert = t"INSERT INTO job_limits (project_id, name, job_id) SELECT * FROM {given}"
        await sql.execute(insert)
    await sql.execute(
        t"UPDATE jobs SET limited = EXISTS (SELECT 1 FROM job_limits l WHERE l.job_id = jobs.id)"
        t" WHERE id {is_given}"
    )
