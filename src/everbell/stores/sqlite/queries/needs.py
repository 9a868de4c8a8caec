"""The queries for jobs that wait for other jobs; ``stores.needs`` has the shared parts."""

from collections.abc import Sequence

import apsw

from everbell.domain.job import Job
from everbell.domain.run import Run
from everbell.stores import needs, rows
from everbell.stores.sqlite.queries.shared import execute


def named_jobs(sql: apsw.Cursor, names: Sequence[tuple[int, str]]) -> list[Job]:
    """Return the jobs with these (project id, name), and their copies, sorted by id."""
    query = t"""
        WITH named AS MATERIALIZED (
            SELECT id AS job FROM (SELECT value AS pair FROM json_each({rows.json_list(names)}))
            CROSS JOIN jobs ON project_id = pair ->> 0 AND name = pair ->> 1
        )
        SELECT {rows.JOB:sql} FROM jobs JOIN definitions ON job_id = id
        WHERE id IN (
            SELECT job FROM named
            UNION ALL
            -- A job that runs on several machines has a copy for each.
            SELECT id FROM named CROSS JOIN jobs ON copy_of = job AND copy_of <> 0
        )
        ORDER BY id
    """
    return [rows.job(row) for row in execute(sql, query)]


def needing_jobs(
    sql: apsw.Cursor, project_id: int | None, name: str | None, limit: int
) -> list[Job]:
    """Return a project's jobs that need the job ``name``; None = any project, or any name."""
    query = t"""
        SELECT {rows.JOB:sql} FROM definitions INDEXED BY definitions_needs
        CROSS JOIN jobs ON id = job_id
        -- The condition of the index.
        WHERE instr(definition, {needs.FIELD:sql}) > 0
        -- The name may also appear in another field, so `needs.needing` checks each row.
        AND instr(definition, {needs.stored_name(name)}) > 0
        AND project_id = coalesce({project_id}, project_id)
        ORDER BY job_id LIMIT {limit + needs.SIMILAR_MAX}
    """
    return needs.needing(execute(sql, query).fetchall(), name, limit)


def slot_runs(sql: apsw.Cursor, wanted: Sequence[tuple[int, int]]) -> list[list[Run]]:
    """Return, for each (job id, time), the runs at the job's latest slot up to that time.

    If a backfilled slot is later than the latest decided one, the runs of both are returned.
    """
    decided, with_backfills = needs.latest_slots("runs INDEXED BY runs_of_job")
    query = t"""
        SELECT place, {rows.RUN:sql} FROM (
            SELECT key AS place, value ->> 0 AS job, value ->> 1 AS at_us
            FROM json_each({rows.json_list(wanted)})
        )
        CROSS JOIN runs ON job_id = job AND slot_us IN ({decided:sql}, {with_backfills:sql})
    """
    return needs.by_position(execute(sql, query), len(wanted))
