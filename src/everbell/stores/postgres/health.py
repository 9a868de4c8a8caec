"""Finds jobs that may need attention."""

from __future__ import annotations

from everbell.stores import health
from everbell.stores.postgres.session import Sql


async def suspects(
    sql: Sql,
    now_us: int,
    before_us: int,
    limit: int,
    *,
    after: int = 0,
    project_ids: tuple[int, ...] | None = None,
) -> list[int]:
    """See HealthStore.suspects."""
    query = health.suspects_query(project_ids, is_sqlite=False)
    return [row[0] for row in await sql.rows(query, now_us, before_us, after, limit)]


async def last_release_us(sql: Sql, job_id: int, before_us: int) -> int:
    """See HealthStore.last_release_us."""
    return int(await sql.value(health.LAST_RELEASE.format("$"), job_id, before_us))


async def revise(
    sql: Sql, scope: str, key: str, now_us: int, *, old: bytes, new: bytes | None
) -> bool:
    """See HealthStore.revise."""
    statement, values = health.revision(scope, key, now_us, old=old, new=new, mark="$")
    return bool(await sql.change(statement, *values))
