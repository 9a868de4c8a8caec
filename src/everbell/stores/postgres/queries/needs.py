"""The queries for jobs that wait for other jobs; ``stores.needs`` has the shared parts.

Suppose that ``report`` has ``export`` in its ``needs``. Its 02:00 run is then queued with the
reason ``needs``, and its due time is the deadline at which it gives up waiting. When ``export`` has
succeeded, ``advance`` makes the run due at once.

In the SQL, ``a`` is a row of the given arrays, and ``r`` a run. Both updates skip runs that another
session has locked.
"""

from collections.abc import Sequence

from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.ports.needs import MovedWait
from everbell.stores import needs, rows
from everbell.stores.dialect import POSTGRES
from everbell.stores.postgres.queries import arrays, lookups
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql

# Whether a run waits for other jobs. `|| ''` hides the state from the indexes, so that PostgreSQL
# finds the run by its key.
_WAITS = f"state || '' = 'queued' AND {needs.WAITS}"
# The run becomes due now ($1), but not before its slot, and never later than it was.
_ADVANCE = f"""
    WITH locked AS MATERIALIZED (
        SELECT a.* FROM unnest($2::bigint[], $3::bigint[], $4::text[]) AS a (slot, job, trigger)
        {lookups.locked_run(f"{_WAITS} AND due_us > greatest($1, slot_us)")}
    )
    UPDATE runs r SET due_us = greatest($1, slot_us) FROM locked a WHERE {lookups.IS_GIVEN_RUN}
    RETURNING 1
"""
_MOVE_WAITS = f"""
    WITH locked AS MATERIALIZED (
        SELECT a.* FROM unnest(
            $1::bigint[], $2::bigint[], $3::text[],
            $4::bigint[], $5::bigint[], $6::bigint[], $7::bigint[]
        ) AS a (slot, job, trigger, old_due, old_version, new_due, new_version)
        -- The run hasn't changed since the caller read it.
        {lookups.locked_run(f"{_WAITS} AND due_us = old_due AND version = old_version")}
    )
    UPDATE runs r SET due_us = new_due, version = new_version
    FROM locked a WHERE {lookups.IS_GIVEN_RUN}
    RETURNING 1
"""
_NAMED_JOBS = f"""
    WITH named AS MATERIALIZED (
        SELECT (
            SELECT job_id FROM definitions WHERE owner_id = a.project AND name = a.wanted
        ) AS job
        FROM unnest($1::bigint[], $2::text[]) AS a (project, wanted)
    )
    SELECT {rows.JOB} FROM {lookups.WHOLE_JOBS}
    WHERE id = ANY (ARRAY(
        SELECT job FROM named
        UNION ALL
        -- The copies of these jobs on machines. `copy_of <> 0` allows the partial index of copies.
        SELECT id FROM jobs WHERE copy_of <> 0 AND copy_of = ANY (ARRAY(SELECT job FROM named))
    ))
    ORDER BY id
"""
# Searches the JSON text of definitions for the field `needs`, and for the name $3. `+ 0` keeps
# PostgreSQL from reading all definitions in the order of their primary key.
_NEEDING_JOBS = f"""
    SELECT {rows.JOB} FROM definitions {POSTGRES.lookup("jobs", "jobs", "id = job_id")}
    WHERE strpos(definition, {needs.FIELD}) > 0
    -- The name may also appear in another field, so `needs.needing` checks each row.
    AND strpos(definition, $3) > 0
    AND owner_id BETWEEN $1 AND $2
    ORDER BY job_id + 0 LIMIT $4
"""
# For each given job and time, `s` has the one or two slots that `slot_runs` describes. Each result
# is the position of the given pair, and a run at such a slot. The view `ledger` has all runs.
_SLOT_RUNS = f"""
    SELECT place - 1, {rows.RUN_OF_R}  -- PostgreSQL counts from 1, and the caller from 0
    FROM unnest($1::bigint[], $2::bigint[]) WITH ORDINALITY AS a (job, at_us, place)
    CROSS JOIN LATERAL ({" UNION ".join(needs.latest_slots("ledger"))}) AS s (slot)
    {POSTGRES.lookup("ledger", "r", "job_id = job AND slot_us = slot")}
"""


async def advance(session: Session, keys: Sequence[RunKey], now_us: int) -> int:
    """Make waiting runs due now, but not before their slot; return how many were changed."""
    return len(await session.fetch_all(_ADVANCE, now_us, *arrays.keys(keys)))


async def move_waits(session: Session, moves: Sequence[MovedWait]) -> int:
    """Give waiting runs a new deadline, as after an edit of their job; return how many changed."""
    columns = arrays.columns(map(needs.move_values, moves), 7)
    return len(await session.fetch_all(_MOVE_WAITS, *columns))


async def named_jobs(sql: PostgresSql, names: Sequence[tuple[int, str]]) -> list[Job]:
    """Return the jobs with these (project id, name), and their copies on machines, by id."""
    return [rows.job(row) for row in await sql.rows(_NAMED_JOBS, *arrays.columns(names, 2))]


async def needing_jobs(
    sql: PostgresSql, project_id: int | None, name: str | None, limit: int
) -> list[Job]:
    """Return the jobs of a project whose ``needs`` has this name, by id. None = any."""
    project_range = (0, rows.MAX_ID) if project_id is None else (project_id, project_id)
    # The text search also finds jobs that only mention the name, so read SIMILAR_MAX extra rows.
    job_rows = await sql.rows(
        _NEEDING_JOBS, *project_range, needs.stored_name(name), limit + needs.SIMILAR_MAX
    )
    return needs.needing(job_rows, name, limit)


async def slot_runs(sql: PostgresSql, wanted: Sequence[tuple[int, int]]) -> list[list[Run]]:
    """Return for each (job id, time) all runs of the job's latest slot up to that time.

    If a backfill has a later slot than the latest one that a node decided, the runs of both slots
    are returned.
    """
    run_rows = await sql.rows(_SLOT_RUNS, *arrays.columns(wanted, 2))
    return needs.by_position(run_rows, len(wanted))
