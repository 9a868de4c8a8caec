"""The lanes in which runs wait, and lingering work."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Concatenate, ParamSpec

from everbell.domain.run import Run
from everbell.domain.runs.lanes import Lane
from everbell.domain.runs.waiting import BlockedLane, Lingering
from everbell.stores import rows, waiting
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import Sql

P = ParamSpec("P")

_SET_LANES = f"""
    WITH wrong AS MATERIALIZED (
        SELECT id, a.line, a.lane_hash
        FROM unnest($1::bigint[], $2::bigint[], $3::bigint[]) AS a (job, line, lane_hash)
        JOIN jobs j ON id = ANY (ARRAY[a.job])
        WHERE j.line <> a.line OR j.lane_hash <> a.lane_hash
        FOR NO KEY UPDATE OF j SKIP LOCKED
    ), moved AS (
        UPDATE jobs j SET line = w.line, lane_hash = w.lane_hash
        FROM wrong w WHERE j.id = ANY (ARRAY[w.id])
    ), queued AS MATERIALIZED (
        SELECT slot_us AS slot, job_id AS job, trigger_id AS trigger, w.line, w.lane_hash
        FROM wrong w JOIN runs r ON job_id = ANY (ARRAY[w.id]) WHERE state = 'queued'
        FOR NO KEY UPDATE OF r SKIP LOCKED
    )
    UPDATE runs r SET line = a.line, lane_hash = a.lane_hash FROM queued a WHERE {arrays.BY_KEY}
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


def _executing(
    statements: Callable[P, Iterable[waiting.Statement]], *, affects_claims: bool = False
) -> Callable[Concatenate[Sql, P], Awaitable[None]]:
    async def execute(sql: Sql, /, *args: P.args, **named: P.kwargs) -> None:
        for text, values in statements(*args, **named):
            await sql.change(text, *values)
        sql.affects_claims |= affects_claims

    return execute


set_blocked_lanes = _executing(waiting.set_blocked_lanes)
add_lingering = _executing(waiting.add_lingering)
keep_active_runs = _executing(waiting.keep_active_runs)
cancel_lingering = _executing(waiting.cancel_lingering, affects_claims=True)
end_lingering = _executing(waiting.end_lingering)
forget_ended_nodes = _executing(waiting.forget_ended_nodes)


async def set_lanes(sql: Sql, lanes: Mapping[int, Lane]) -> None:
    """See WaitingStore.set_lanes."""
    wanted = ((job_id, lane.line, lane.lane_hash) for job_id, lane in lanes.items())
    await sql.change(_SET_LANES, *arrays.columns(wanted, 3))


async def has_table(sql: Sql, name: str) -> bool:
    """Return whether a table exists: a command that only reads upgrades no database."""
    return bool(await sql.value("SELECT to_regclass($1) IS NOT NULL", name))


async def blocked_lanes(sql: Sql, lane: Lane) -> list[BlockedLane]:
    """See WaitingStore.blocked_lanes."""
    if not await has_table(sql, "blocked_lanes"):
        return []
    return waiting.blocked_lanes(lane, await sql.rows(waiting.BLOCKED_LANES, *lane))


async def set_waited_for(sql: Sql, runs: Sequence[Run]) -> None:
    """See WaitingStore.set_waited_for."""
    waits = ((*rows.key_of(run), run.token, run.waited_for) for run in runs)
    await sql.change(_SET_WAITED_FOR, *arrays.columns(waits, 5))


async def list_lingering(sql: Sql) -> list[Lingering]:
    """See WaitingStore.list_lingering."""
    stored = await sql.rows(waiting.LIST) if await has_table(sql, "lingering") else []
    return [waiting.lingering(row) for row in stored]
