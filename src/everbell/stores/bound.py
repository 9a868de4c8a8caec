"""Finds the queued runs that wait for certain machines, on all databases.

A job with ``run_on: gpu`` is *bound* to the machines that have the label ``gpu``. A node asks here
which runs the agents with that label could start. Nothing is claimed yet.
"""

from collections.abc import Collection

from everbell.ports.store import BOUND_MAX, BoundRun
from everbell.stores import conditions, permits, rows
from everbell.stores.selection import ORDER
from everbell.stores.sql import Sql


async def bound_queue(
    sql: Sql, labels: Collection[str], now_us: int, without_job_ids: Collection[int] = ()
) -> list[BoundRun]:
    """Return the due runs whose ``run_on`` is one of these labels, in the order of the queue.

    Runs that have to wait for a hold or for ``max_running`` are left out, and so are first attempts
    whose shared limit is full. Each label and project gets at most ``BOUND_MAX`` runs. So that one
    job's backlog can't hide the other jobs, they take *turns*: the first run of every job is chosen
    before any second one.
    """
    dialect = sql.dialect
    taken = permits.taken_of_job(dialect, "jobs.id")
    executing = permits.executing_of_job(dialect, "jobs.id", now_us)
    with_job = dialect.lookup("jobs", "jobs", "id = job")

    # `room` is how many of a job's runs may start their first attempt. It is 0 while one of the
    # job's shared limits is full. A job without `max_active` gets BOUND_MAX, which is as many as we
    # could return.
    #
    # Retries have their own `room_for_retries`. A queued retry already counts as one of the job's
    # taken permits, so with `max_active` 1, it would leave no room for itself. Only work that is
    # executing counts against it.
    #
    # TAKEABLE tests that holds and the job's state, such as disabled, let the run start.
    query = t"""
        WITH RECURSIVE {conditions.JOBS_WITH_QUEUED_RUNS:sql},
        full_limits AS MATERIALIZED ({permits.full_limits(dialect):sql}),
        -- The jobs with one of the labels, and how many more of their runs may be active.
        bound AS MATERIALIZED (
            SELECT id AS job,
                -- Jobs that wait for a shared limit would take the turns of the others.
                CASE WHEN limited AND EXISTS (
                    SELECT 1 FROM job_limits u WHERE u.job_id = id
                    AND EXISTS (
                        SELECT 1 FROM full_limits WHERE project_id = u.project_id AND name = u.name
                    )
                ) THEN 0
                ELSE coalesce(max_active - {taken:sql}, {BOUND_MAX:sql})
                END AS room,
                CASE WHEN {permits.queued_retries_of_job(dialect, "jobs.id"):sql} = 0 THEN 0
                ELSE coalesce(max_active - {executing}, {BOUND_MAX:sql})
                END AS room_for_retries
            FROM with_queued_runs {with_job:sql}
            WHERE run_on {labels:in text} AND NOT (id {without_job_ids:in})
        ),
        -- Their runs that can start, numbered for each job; its retries are numbered separately.
        of_job AS (
            SELECT {ORDER:sql}, jobs.project_id, jobs.version, run_on,
                CASE WHEN attempt > 1 THEN room_for_retries ELSE room END AS room,
                row_number() OVER (PARTITION BY job_id, attempt > 1 ORDER BY {ORDER:sql}) AS place
            FROM bound {with_job:sql} {dialect.join_runs_of_job("job"):sql}
            WHERE (room > 0 OR room_for_retries > 0)
            AND state = 'queued'
            AND {conditions.is_not_future(now_us)} AND due_us <= {now_us}
            AND {conditions.TAKEABLE:sql}
        ),
        -- For each label and project, the jobs take turns.
        of_label AS (
            SELECT {ORDER:sql}, project_id, version, run_on,
                row_number() OVER (
                    PARTITION BY run_on, project_id ORDER BY place, {ORDER:sql}
                ) AS turn
            FROM of_job WHERE place <= room
        )
        SELECT {rows.KEY:sql}, project_id, version, run_on FROM of_label
        WHERE turn <= {BOUND_MAX:sql} ORDER BY {ORDER:sql}
    """
    return [
        BoundRun(key=rows.key(row), project_id=row[3], version=row[4], run_on=row[5])
        for row in await sql.rows(query)
    ]
