"""Stores the lane of each job and queued run (``stores.waiting``), and what a run waited for.

Both statements skip locked rows, because nodes call them while they start runs (``stores.locks``).
A lane's number is stored in two columns, ``line`` and ``lane_hash``. ``arrays.BY_KEY`` explains
``= ANY (ARRAY[...])``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from everbell.domain.run import Run
from everbell.domain.runs.lanes import Lane
from everbell.stores import rows
from everbell.stores.postgres import arrays
from everbell.stores.postgres.transaction import PostgresSql

_SET_LANES = f"""
    WITH outdated_jobs AS MATERIALIZED (
        SELECT id, a.line, a.lane_hash
        FROM unnest($1::bigint[], $2::bigint[], $3::bigint[]) AS a (job, line, lane_hash)
        JOIN jobs j ON id = ANY (ARRAY[a.job])
        WHERE j.line <> a.line OR j.lane_hash <> a.lane_hash
        FOR NO KEY UPDATE OF j SKIP LOCKED
    ), updated_jobs AS (
        UPDATE jobs j SET line = o.line, lane_hash = o.lane_hash
        FROM outdated_jobs o WHERE j.id = ANY (ARRAY[o.id])
    ), their_runs AS MATERIALIZED (
        SELECT slot_us AS slot, job_id AS job, trigger_id AS trigger, o.line, o.lane_hash
        FROM outdated_jobs o JOIN runs r ON job_id = ANY (ARRAY[o.id]) WHERE state = 'queued'
        FOR NO KEY UPDATE OF r SKIP LOCKED
    )
    UPDATE runs r SET line = a.line, lane_hash = a.lane_hash
    FROM their_runs a WHERE {arrays.BY_KEY}
"""
_SET_WAITED_FOR = f"""
    WITH locked AS MATERIALIZED (
        SELECT a.* FROM unnest($1::bigint[], $2::bigint[], $3::text[], $4::bigint[], $5::text[])
            AS a (slot, job, trigger, token, waited_for)
        JOIN runs r ON {arrays.BY_KEY} AND r.token = a.token
            AND r.state || '' IN {rows.ACTIVE_STATES}  -- `|| ''`: by key, not by the partial index
        FOR NO KEY UPDATE OF r SKIP LOCKED
    )
    UPDATE runs r SET waited_for = a.waited_for FROM locked a WHERE {arrays.BY_KEY}
"""


async def set_lanes(sql: PostgresSql, lanes: Mapping[int, Lane]) -> None:
    """See WaitingStore.set_lanes."""
    wanted = ((job_id, lane.line, lane.lane_hash) for job_id, lane in lanes.items())
    await sql.change(_SET_LANES, *arrays.columns(wanted, 3))


async def set_waited_for(sql: PostgresSql, runs: Sequence[Run]) -> None:
    """See WaitingStore.set_waited_for."""
    waits = ((*rows.key_of(run), run.token, run.waited_for) for run in runs)
    await sql.change(_SET_WAITED_FOR, *arrays.columns(waits, 5))
