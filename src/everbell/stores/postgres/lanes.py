"""Stores the lane of each job and queued run (``stores.waiting``), and what a run waited for.

Both statements skip locked rows, because nodes call them while they start runs (``stores.locks``).
A lane's number is stored in two columns, ``line`` and ``lane_hash``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from everbell.domain.run import Run
from everbell.domain.runs.lanes import Lane
from everbell.stores import rows
from everbell.stores.dialect import POSTGRES
from everbell.stores.postgres import arrays, lookups
from everbell.stores.postgres.transaction import PostgresSql

_IS_OUTDATED = "id = a.job AND (j.line, j.lane_hash) <> (a.line, a.lane_hash)"
_IS_STILL_CLAIMED = f"r.token = a.token AND r.state || '' IN {rows.ACTIVE_STATES}"
_SET_LANES = f"""
    WITH outdated_jobs AS MATERIALIZED (
        SELECT a.* FROM unnest($1::bigint[], $2::bigint[], $3::bigint[]) AS a (job, line, lane_hash)
        {POSTGRES.lookup("jobs", "j", _IS_OUTDATED)}
        FOR NO KEY UPDATE OF j SKIP LOCKED
    ), updated_jobs AS (
        UPDATE jobs j SET line = a.line, lane_hash = a.lane_hash
        FROM outdated_jobs a WHERE {lookups.IS_GIVEN_JOB}
    ), their_runs AS MATERIALIZED (
        SELECT slot_us AS slot, trigger_id AS trigger, a.*
        FROM outdated_jobs a {POSTGRES.join_runs_of_job("a.job")}
        WHERE state = 'queued'
        FOR NO KEY UPDATE OF r SKIP LOCKED
    )
    UPDATE runs r SET line = a.line, lane_hash = a.lane_hash
    FROM their_runs a WHERE {lookups.IS_GIVEN_RUN}
"""
_SET_WAITED_FOR = f"""
    WITH locked AS MATERIALIZED (
        SELECT a.* FROM unnest($1::bigint[], $2::bigint[], $3::text[], $4::bigint[], $5::text[])
            AS a (slot, job, trigger, token, waited_for)
        {lookups.locked_run(_IS_STILL_CLAIMED)}
    )
    UPDATE runs r SET waited_for = a.waited_for FROM locked a WHERE {lookups.IS_GIVEN_RUN}
"""

_POSTPONE = f"""
    WITH locked AS MATERIALIZED (
        SELECT a.* FROM (VALUES ($1::bigint, $2::bigint, $3::text, $4::bigint))
            AS a (slot, job, trigger, token)
        {lookups.locked_run(_IS_STILL_CLAIMED)}
    )
    UPDATE runs r SET due_us = $5 FROM locked a WHERE {lookups.IS_GIVEN_RUN}
"""


async def set_lanes(sql: PostgresSql, lanes: Mapping[int, Lane]) -> None:
    """See WaitingStore.set_lanes."""
    wanted = ((job_id, lane.line, lane.lane_hash) for job_id, lane in lanes.items())
    await sql.change(_SET_LANES, *arrays.columns(wanted, 3))


async def set_waited_for(sql: PostgresSql, runs: Sequence[Run]) -> None:
    """See WaitingStore.set_waited_for."""
    waits = ((*rows.key_of(run), run.token, run.waited_for) for run in runs)
    await sql.change(_SET_WAITED_FOR, *arrays.columns(waits, 5))


async def postpone(sql: PostgresSql, claim: Run, due_us: int) -> None:
    """See WaitingStore.postpone."""
    await sql.change(_POSTPONE, *rows.key_of(claim), claim.token, due_us)
