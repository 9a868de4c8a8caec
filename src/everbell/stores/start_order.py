"""Reads the runs among which late commands wait for their turn, on all databases."""

from __future__ import annotations

from everbell.domain.run import Run
from everbell.stores import conditions, rows
from everbell.stores.sql import Sql

_REPEATS_SLOT = f"({conditions.IS_RETRY} OR {conditions.IS_BACKFILL})"


async def command_line(sql: Sql, now_us: int, limit: int) -> list[Run]:
    """See WaitingStore.command_line."""
    dialect = sql.dialect
    # This starts from the jobs, so that it doesn't read a backlog of callbacks.
    query = f"""
        WITH RECURSIVE {conditions.JOBS_WITH_QUEUED_RUNS},
        with_worker AS MATERIALIZED (
            SELECT job FROM with_queued_runs WHERE (SELECT needs_worker FROM jobs WHERE id = job)
        )
        SELECT {rows.RUN} FROM (
            SELECT {rows.RUN_OF_R} FROM with_worker {dialect.join_runs_of_job("job")}
            WHERE state = 'queued' AND +slot_us <= $1
            AND (trigger_id = '' AND (cause = 'catch_up' OR attempt > 1) OR {_REPEATS_SLOT})
            UNION ALL
            SELECT {rows.RUN} FROM runs {dialect.indexed_by("runs_active")}
            WHERE state IN {rows.ACTIVE_STATES} AND +slot_us <= $1
            AND (trigger_id = '' OR {_REPEATS_SLOT})
            AND (SELECT needs_worker FROM jobs WHERE id = job_id)
        ) line
        ORDER BY slot_us, job_id, trigger_id{dialect.by_code_point} LIMIT $2
    """
    return [rows.run(row) for row in await sql.rows(query, now_us, limit)]
