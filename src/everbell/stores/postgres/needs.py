"""The operations of ``NeedsStore`` that differ between databases; see ``stores.needs``."""

from __future__ import annotations

from collections.abc import Sequence

from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.ports.needs import MovedWait
from everbell.stores import needs, rows
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import PostgresSql, Session

# `|| ''` and `+ 0` make PostgreSQL find each run by its key, instead of by another index.
_ADVANCE = (
    "WITH locked AS MATERIALIZED (SELECT a.* FROM unnest($2::bigint[], $3::bigint[], $4::text[])"
    " AS a (slot, job, what) CROSS JOIN LATERAL (SELECT 1 FROM runs"
    " WHERE slot_us = slot AND job_id = job AND trigger_id = what AND state || '' = 'queued'"
    f" AND due_us > greatest($1, slot_us) AND {needs.WAITS} FOR NO KEY UPDATE SKIP LOCKED) r)"
    " UPDATE runs SET due_us = greatest($1, slot_us) FROM locked WHERE slot_us = ANY (ARRAY[slot])"
    " AND job_id = ANY (ARRAY[job]) AND trigger_id = what RETURNING 1"
)
_MOVE = (
    "WITH locked AS MATERIALIZED (SELECT a.* FROM unnest($1::bigint[], $2::bigint[], $3::text[],"
    " $4::bigint[], $5::bigint[], $6::bigint[], $7::bigint[])"
    " AS a (slot, job, what, old_due, old_version, new_due, new_version)"
    " CROSS JOIN LATERAL (SELECT 1 FROM runs"
    " WHERE slot_us = slot AND job_id = job AND trigger_id = what AND state || '' = 'queued'"
    f" AND due_us + 0 = old_due AND version = old_version AND {needs.WAITS}"
    " FOR NO KEY UPDATE SKIP LOCKED) r)"
    " UPDATE runs SET due_us = new_due, version = new_version FROM locked"
    " WHERE slot_us = ANY (ARRAY[slot]) AND job_id = ANY (ARRAY[job]) AND trigger_id = what"
    " RETURNING 1"
)
# For arrays of project ids and names: these jobs, and their copies on machines.
_NAMED = (
    "WITH named AS MATERIALIZED (SELECT (SELECT job_id FROM definitions WHERE owner_id = a.project"
    " AND name = a.wanted) AS job FROM unnest($1::bigint[], $2::text[]) AS a (project, wanted))"
    f" SELECT {rows.JOB} FROM jobs JOIN definitions ON job_id = id"
    " WHERE id = ANY (ARRAY(SELECT job FROM named UNION ALL SELECT id FROM jobs"
    " WHERE copy_of <> 0 AND copy_of = ANY (ARRAY(SELECT job FROM named)))) ORDER BY id"
)
_NEEDING = (
    f"SELECT {rows.JOB} FROM jobs JOIN definitions ON job_id = id"
    f" WHERE strpos(definition, {needs.FIELD}) > 0 AND strpos(definition, $3) > 0"
    " AND owner_id BETWEEN $1 AND $2 ORDER BY job_id + 0 LIMIT $4"
)
# OFFSET 0 keeps each step a lookup in an index, whatever the statistics of the tables say.
_SLOT_RUNS = (
    f"SELECT place - 1, {rows.RUN_OF_R} FROM unnest($1::bigint[], $2::bigint[])"
    " WITH ORDINALITY AS a (job, at_us, place)"
    f" CROSS JOIN LATERAL ({' UNION '.join(needs.latest_slots('ledger'))}) AS s (slot)"
    " CROSS JOIN LATERAL (SELECT * FROM ledger WHERE job_id = job AND slot_us = slot OFFSET 0) r"
)


async def advance(session: Session, keys: Sequence[RunKey], now_us: int) -> int:
    """See NeedsStore.advance."""
    wanted = arrays.columns(((key.slot_us, key.job_id, key.trigger_id) for key in keys), 3)
    return len(await session.fetch_all(_ADVANCE, now_us, *wanted))


async def move_waits(session: Session, moves: Sequence[MovedWait]) -> int:
    """See NeedsStore.move_waits."""
    return len(await session.fetch_all(_MOVE, *arrays.columns(map(needs.move_values, moves), 7)))


async def named_jobs(sql: PostgresSql, names: Sequence[tuple[int, str]]) -> list[Job]:
    """See NeedsStore.named_jobs."""
    return [rows.job(row) for row in await sql.rows(_NAMED, *arrays.columns(names, 2))]


async def needing_jobs(
    sql: PostgresSql, project_id: int | None, name: str | None, limit: int
) -> list[Job]:
    """See NeedsStore.needing_jobs."""
    projects = (0, rows.MAX_ID) if project_id is None else (project_id, project_id)
    job_rows = await sql.rows(
        _NEEDING, *projects, needs.stored_name(name), limit + needs.SIMILAR_MAX
    )
    return needs.needing(job_rows, name, limit)


async def slot_runs(sql: PostgresSql, wanted: Sequence[tuple[int, int]]) -> list[list[Run]]:
    """See NeedsStore.slot_runs."""
    return needs.by_place(await sql.rows(_SLOT_RUNS, *arrays.columns(wanted, 2)), len(wanted))
