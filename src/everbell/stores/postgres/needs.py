"""The operations of ``NeedsStore`` that differ between databases; see ``stores.needs``."""

from __future__ import annotations

from collections.abc import Sequence

from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.ports.needs import MovedWait
from everbell.stores import needs, rows
from everbell.stores.dialect import POSTGRES
from everbell.stores.postgres import arrays, lookups
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql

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
_NEEDING_JOBS = f"""
    SELECT {rows.JOB} FROM definitions {POSTGRES.lookup("jobs", "jobs", "id = job_id")}
    WHERE strpos(definition, {needs.FIELD}) > 0
    -- The name may also appear in another field, so `needs.needing` checks each row.
    AND strpos(definition, $3) > 0
    AND owner_id BETWEEN $1 AND $2
    ORDER BY job_id + 0 LIMIT $4
"""
_SLOT_RUNS = f"""
    SELECT place - 1, {rows.RUN_OF_R}  -- PostgreSQL counts from 1, and the caller from 0
    FROM unnest($1::bigint[], $2::bigint[]) WITH ORDINALITY AS a (job, at_us, place)
    CROSS JOIN LATERAL ({" UNION ".join(needs.latest_slots("ledger"))}) AS s (slot)
    {POSTGRES.lookup("ledger", "r", "job_id = job AND slot_us = slot")}
"""


async def advance(session: Session, keys: Sequence[RunKey], now_us: int) -> int:
    """See NeedsStore.advance."""
    return len(await session.fetch_all(_ADVANCE, now_us, *arrays.keys(keys)))


async def move_waits(session: Session, moves: Sequence[MovedWait]) -> int:
    """See NeedsStore.move_waits."""
    columns = arrays.columns(map(needs.move_values, moves), 7)
    return len(await session.fetch_all(_MOVE_WAITS, *columns))


async def named_jobs(sql: PostgresSql, names: Sequence[tuple[int, str]]) -> list[Job]:
    """See NeedsStore.named_jobs."""
    return [rows.job(row) for row in await sql.rows(_NAMED_JOBS, *arrays.columns(names, 2))]


async def needing_jobs(
    sql: PostgresSql, project_id: int | None, name: str | None, limit: int
) -> list[Job]:
    """See NeedsStore.needing_jobs."""
    project_range = (0, rows.MAX_ID) if project_id is None else (project_id, project_id)
    job_rows = await sql.rows(
        _NEEDING_JOBS, *project_range, needs.stored_name(name), limit + needs.SIMILAR_MAX
    )
    return needs.needing(job_rows, name, limit)


async def slot_runs(sql: PostgresSql, wanted: Sequence[tuple[int, int]]) -> list[list[Run]]:
    """See NeedsStore.slot_runs."""
    run_rows = await sql.rows(_SLOT_RUNS, *arrays.columns(wanted, 2))
    return needs.by_position(run_rows, len(wanted))
