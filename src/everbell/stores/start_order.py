"""Reads the runs among which late commands wait for their turn, on all databases."""

from collections.abc import Collection
from string.templatelib import Template

from everbell.domain.run import Run
from everbell.domain.runs.waiting import Wait
from everbell.stores import conditions, permits, rows
from everbell.stores.dialect import Dialect
from everbell.stores.sql import Sql

# The trigger id of a slot's retry ends with a hex digit, and that of any other retry doesn't.
_RETRIES_SLOT = f"({conditions.IS_RETRY} AND substr(trigger_id, length(trigger_id)) <= 'f')"
_IS_OF_SLOT = f"(trigger_id = '' OR {_RETRIES_SLOT})"
_CATCHES_UP = "trigger_id = '' AND cause = 'catch_up'"
_IS_REQUESTED = f"trigger_id <> '' AND ({_RETRIES_SLOT} OR waited_for = '{Wait.START_ORDER.code}')"


async def command_line(sql: Sql, now_us: int, job_ids: Collection[int] | None) -> list[Run]:
    """See WaitingStore.command_line."""
    dialect = sql.dialect

    # This starts from the jobs, so that it doesn't read a backlog of callbacks.
    if job_ids is None:
        jobs = t"""
            {conditions.JOBS_WITH_QUEUED_RUNS:sql},
            chosen AS MATERIALIZED (
                SELECT job FROM with_queued_runs
                WHERE (SELECT needs_worker FROM jobs WHERE id = job)
            )
        """
        active_runs = f"""
            runs r {dialect.indexed_by("runs_active")}
            WHERE (SELECT needs_worker FROM jobs WHERE id = job_id)
        """
    else:
        jobs = t"chosen AS (SELECT id AS job FROM jobs WHERE id {job_ids:in})"
        active_runs = f"chosen {_join_runs(dialect, 'runs_active')}"

    query = t"""
        WITH RECURSIVE {jobs}
        SELECT {rows.RUN:sql} FROM (
            {_oldest_of_each_job(dialect, _CATCHES_UP, now_us)}
            UNION ALL
            {_oldest_of_each_job(dialect, _IS_REQUESTED, now_us)}
            UNION ALL
            SELECT {rows.RUN_OF_R:sql} FROM chosen {_join_runs(dialect, "runs_retrying"):sql}
            AND {permits.IS_QUEUED_RETRY:sql} AND +slot_us <= {now_us} AND {_IS_OF_SLOT:sql}
            UNION ALL
            SELECT {rows.RUN_OF_R:sql} FROM {active_runs:sql}
            AND state IN {rows.ACTIVE_STATES:sql} AND +slot_us <= {now_us} AND {_IS_OF_SLOT:sql}
        ) line
        ORDER BY slot_us, job_id, trigger_id{dialect.by_code_point:sql}
    """
    return [rows.run(row) for row in await sql.rows(query)]


async def queued_late_runs(sql: Sql, now_us: int, job_ids: Collection[int]) -> list[Run]:
    """See WaitingStore.queued_late_runs."""
    query = t"""
        WITH chosen AS (SELECT id AS job FROM jobs WHERE id {job_ids:in})
        SELECT {rows.RUN_OF_R:sql} FROM chosen {_join_runs(sql.dialect, "runs_waiting"):sql}
        AND {_is_unstarted(now_us)} AND ({_CATCHES_UP:sql} OR {_RETRIES_SLOT:sql})
    """
    return [rows.run(row) for row in await sql.rows(query)]


def _is_unstarted(now_us: int) -> Template:
    return t"state = 'queued' AND attempt = 1 AND slot_us <= {now_us}"


def _join_runs(dialect: Dialect, sqlite_index: str) -> str:
    """Return a join of ``job`` with its runs ``r``. Further conditions follow with AND."""
    if dialect.is_sqlite:
        return f"CROSS JOIN runs r INDEXED BY {sqlite_index} WHERE r.job_id = job"
    return f"{dialect.join_runs_of_job('job')} WHERE true"


def _oldest_of_each_job(dialect: Dialect, condition: str, now_us: int) -> Template:
    """Return the query for each chosen job's oldest unstarted run that meets a condition."""
    oldest = t"""
        FROM {dialect.runs_of_job("job", "runs_waiting"):sql} own
        WHERE {_is_unstarted(now_us)} AND {condition:sql}
        ORDER BY job_id, slot_us, trigger_id LIMIT 1
    """
    if dialect.is_sqlite:
        join = t"runs r ON (r.slot_us, r.job_id, r.trigger_id) = (SELECT {rows.KEY:sql} {oldest})"
    else:
        join = t"LATERAL (SELECT * {oldest}) r"
    return t"SELECT {rows.RUN_OF_R:sql} FROM chosen CROSS JOIN {join}"
