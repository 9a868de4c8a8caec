"""Finds jobs that may need attention."""

from __future__ import annotations

from typing import Any

import apsw

from everbell.stores import health


def suspects(
    sql: apsw.Cursor,
    now_us: int,
    before_us: int,
    limit: int,
    *,
    after: int = 0,
    project_ids: tuple[int, ...] | None = None,
) -> list[int]:
    """See HealthStore.suspects."""
    query = health.suspects_query(project_ids, is_sqlite=True)
    found: list[Any] = sql.execute(query, (now_us, before_us, after, limit)).fetchall()
    return [row[0] for row in found]


def last_release_us(sql: apsw.Cursor, job_id: int, before_us: int) -> int:
    """See HealthStore.last_release_us."""
    return int(sql.execute(health.LAST_RELEASE.format("?"), (job_id, before_us)).get)


def revise(
    sql: apsw.Cursor, scope: str, key: str, now_us: int, *, old: bytes, new: bytes | None
) -> bool:
    """See HealthStore.revise."""
    sql.execute(*health.revision(scope, key, now_us, old=old, new=new, mark="?"))
    return bool(sql.connection.changes())
