"""The queries for jobs that wait for other jobs; ``stores.needs`` has the shared parts.

In the SQL, ``a`` is a row of the given arrays, and ``r`` a run.
"""

from collections.abc import Sequence

from everbell.domain.job import Job
from everbell.domain.run import Run
from everbell.stores import needs, rows
from everbell.stores.dialect import POSTGRES
from everbell.stores.postgres.queries import arrays, lookups
from everbell.stores.postgres.transaction import PostgresSql


async def named_jobs(sql: PostgresSql, names: Sequence[tuple[int, str]]) -> list[Job]:
    """Return the jobs with these (project id, name), and their copies on machines, by id."""
    query = t"""
        WITH named AS MATERIALIZED (
            SELECT (
                SELECT job_id FROM definitions WHERE owner_id = a.project AND name = a.wanted
            ) AS job
            FROM {arrays.unnest("bigint text", names)} AS a (project, wanted)
        )
        SELECT {rows.JOB:sql} FROM {lookups.WHOLE_JOBS:sql}
        WHERE id = ANY (ARRAY(
            SELECT job FROM named
            UNION ALL
            -- Their copies on machines. `copy_of <> 0` allows the partial index of copies.
            SELECT id FROM jobs WHERE copy_of <> 0 AND copy_of = ANY (ARRAY(SELECT job FROM named))
        ))
        ORDER BY id
    """
    return [rows.job(row) for row in await sql.rows(query)]


async def needing_jobs(
    sql: PostgresSql, project_id: int | None, name: str | None, limit: int
) -> list[Job]:
    """Return the jobs of a project whose ``needs`` has this name, by id. None = any."""
    lowest, highest = (0, rows.MAX_ID) if project_id is None else (project_id, project_id)
    # `+ 0` keeps PostgreSQL from reading all definitions in the order of their primary key.
    query = t"""
        SELECT {rows.JOB:sql} FROM definitions {POSTGRES.lookup("jobs", "jobs", "id = job_id"):sql}
        WHERE strpos(definition, {needs.FIELD:sql}) > 0
        -- The name may also appear in another field, so `needs.needing` checks each row.
        AND strpos(definition, {needs.stored_name(name)}) > 0
        AND owner_id BETWEEN {lowest} AND {highest}
        ORDER BY job_id + 0 LIMIT {limit + needs.SIMILAR_MAX}
    """
    return needs.needing(await sql.rows(query), name, limit)


async def slot_runs(sql: PostgresSql, wanted: Sequence[tuple[int, int]]) -> list[list[Run]]:
    """Return for each (job id, time) all runs of the job's latest slot up to that time.

    If a backfill has a later slot than the latest one that a node decided, the runs of both slots
    are returned.
    """
    query = t"""
        SELECT place - 1, {rows.RUN_OF_R:sql}  -- PostgreSQL counts from 1, and the caller from 0
        FROM {arrays.unnest("bigint bigint", wanted)} WITH ORDINALITY AS a (job, at_us, place)
        CROSS JOIN LATERAL ({" UNION ".join(needs.latest_slots("ledger")):sql}) AS s (slot)
        {POSTGRES.lookup("ledger", "r", "job_id = job AND slot_us = slot"):sql}
    """
    return needs.by_position(await sql.rows(query), len(wanted))
