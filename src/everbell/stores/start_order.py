"""Reads the runs among which late commands wait for their turn, on all databases."""

from collections.abc import Collection

from everbell.domain.run import Run
from everbell.domain.runs.waiting import Wait
from everbell.stores import conditions, permits, rows
from everbell.stores.dialect import Dialect
from everbell.stores.sql import Parameters, Sql

# The trigger id of a slot's retry ends with a hex digit, and that of any other retry doesn't.
_RETRIES_SLOT = f"({conditions.IS_RETRY} AND substr(trigger_id, length(trigger_id)) <= 'f')"
_IS_OF_SLOT = f"(trigger_id = '' OR {_RETRIES_SLOT})"
_CATCHES_UP = "trigger_id = '' AND cause = 'catch_up'"
_IS_REQUESTED = f"trigger_id <> '' AND ({_RETRIES_SLOT} OR waited_for = '{Wait.START_ORDER.code}')"
_IS_UNSTARTED = "state = 'queued' AND attempt = 1 AND slot_us <= $1"


async def command_line(sql: Sql, now_us: int, job_ids: Collection[int] | None) -> list[Run]:
    """See WaitingStore.command_line."""
    dialect = sql.dialect
    parameters = Parameters(dialect)
    parameters.add(now_us)

    # This starts from the jobs, so that it doesn't read a backlog of callbacks.
    if job_ids is None:
        jobs = f"""
            {conditions.JOBS_WITH_QUEUED_RUNS},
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
        jobs = f"chosen AS (SELECT id AS job FROM jobs WHERE id {parameters.one_of(job_ids)})"
        active_runs = f"chosen {_join_runs(dialect, 'runs_active')}"

    query = f"""
        WITH RECURSIVE {jobs}
        SELECT {rows.RUN} FROM (
            {_oldest_of_each_job(dialect, _CATCHES_UP)}
            UNION ALL
            {_oldest_of_each_job(dialect, _IS_REQUESTED)}
            UNION ALL
            SELECT {rows.RUN_OF_R} FROM chosen {_join_runs(dialect, "runs_retrying")}
            AND {permits.IS_QUEUED_RETRY} AND +slot_us <= $1 AND {_IS_OF_SLOT}
            UNION ALL
            SELECT {rows.RUN_OF_R} FROM {active_runs}
            AND state IN {rows.ACTIVE_STATES} AND +slot_us <= $1 AND {_IS_OF_SLOT}
        ) line
        ORDER BY slot_us, job_id, trigger_id{dialect.by_code_point}
    """
    return [rows.run(row) for row in await sql.rows(query, *parameters.values)]


async def queued_late_runs(sql: Sql, now_us: int, job_ids: Collection[int]) -> list[Run]:
    """See WaitingStore.queued_late_runs."""
    parameters = Parameters(sql.dialect)
    parameters.add(now_us)
    query = f"""
        WITH chosen AS (SELECT id AS job FROM jobs WHERE id {parameters.one_of(job_ids)})
        SELECT {rows.RUN_OF_R} FROM chosen {_join_runs(sql.dialect, "runs_waiting")}
        AND {_IS_UNSTARTED} AND ({_CATCHES_UP} OR {_RETRIES_SLOT})
    """
    return [rows.run(row) for row in await sql.rows(query, *parameters.values)]


def _join_runs(dialect: Dialect, sqlite_index: str) -> str:
    """Return a join of ``job`` with its runs ``r``. Further conditions follow with AND."""
    if dialect.is_sqlite:
        return f"CROSS JOIN runs r INDEXED BY {sqlite_index} WHERE r.job_id = job"
    return f"{dialect.join_runs_of_job('job')} WHERE true"


def _oldest_of_each_job(dialect: Dialect, condition: str) -> str:
    """Return the query for each chosen job's oldest unstarted run that meets a condition."""
    oldest = f"""
        FROM {dialect.runs_of_job("job", "runs_waiting")} own
        WHERE {_IS_UNSTARTED} AND {condition}
        ORDER BY job_id, slot_us, trigger_id LIMIT 1
    """
    if dialect.is_sqlite:
        join = f"runs r ON (r.slot_us, r.job_id, r.trigger_id) = (SELECT {rows.KEY} {oldest})"
    else:
        join = f"LATERAL (SELECT * {oldest}) r"
    return f"SELECT {rows.RUN_OF_R} FROM chosen CROSS JOIN {join}"
