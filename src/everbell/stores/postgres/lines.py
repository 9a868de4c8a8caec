"""The lines in which runs wait, and lingering work."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Concatenate, ParamSpec

from everbell.domain.runs.waiting import Lingering
from everbell.stores import rows, waiting
from everbell.stores.postgres.session import Sql

P = ParamSpec("P")

_SET_LINES = (
    "WITH wrong AS MATERIALIZED (SELECT id, a.line FROM unnest($1::bigint[], $2::bigint[])"
    " AS a (job, line) JOIN jobs j ON id = ANY (ARRAY[a.job]) WHERE j.line <> a.line"
    " FOR NO KEY UPDATE OF j SKIP LOCKED),"
    " moved AS (UPDATE jobs j SET line = w.line FROM wrong w WHERE j.id = ANY (ARRAY[w.id])),"
    f" queued AS MATERIALIZED (SELECT {rows.KEY}, w.line FROM wrong w JOIN runs r"
    " ON job_id = ANY (ARRAY[w.id]) WHERE state = 'queued' FOR NO KEY UPDATE OF r SKIP LOCKED)"
    " UPDATE runs r SET line = q.line FROM queued q WHERE r.slot_us = ANY (ARRAY[q.slot_us])"
    " AND r.job_id = ANY (ARRAY[q.job_id]) AND r.trigger_id = q.trigger_id"
)


def _executing(
    statements: Callable[P, Iterable[waiting.Statement]], *, affects_claims: bool = False
) -> Callable[Concatenate[Sql, P], Awaitable[None]]:
    async def execute(sql: Sql, /, *args: P.args, **named: P.kwargs) -> None:
        for text, values in statements(*args, **named):
            await sql.change(text, *values)
        sql.affects_claims |= affects_claims

    return execute


set_blocked_lines = _executing(waiting.set_blocked_lines)
add_lingering = _executing(waiting.add_lingering)
keep_active_runs = _executing(waiting.keep_active_runs)
cancel_lingering = _executing(waiting.cancel_lingering, affects_claims=True)
end_lingering = _executing(waiting.end_lingering)
forget_ended_nodes = _executing(waiting.forget_ended_nodes)


async def set_lines(sql: Sql, lines: Mapping[int, int]) -> None:
    """See WaitingStore.set_lines."""
    await sql.change(_SET_LINES, list(lines), list(lines.values()))


async def has_tables(sql: Sql) -> bool:
    """Return whether these tables exist: a command that only reads upgrades no database."""
    return bool(await sql.value("SELECT to_regclass('lingering') IS NOT NULL"))


async def obstacle(sql: Sql, project_id: int, line: int) -> str:
    """See WaitingStore.obstacle."""
    return str(await sql.value(waiting.OBSTACLE, project_id, line)) if await has_tables(sql) else ""


async def list_lingering(sql: Sql) -> list[Lingering]:
    """See WaitingStore.list_lingering."""
    stored = await sql.rows(waiting.LIST) if await has_tables(sql) else []
    return [waiting.lingering(row) for row in stored]
