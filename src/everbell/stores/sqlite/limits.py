"""Concurrency limits that jobs of a project share by name."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import apsw

from everbell.domain.errors import NotFoundError, no_such
from everbell.domain.records import Limit
from everbell.stores import rows, waiting

ACTIVE = (
    "((SELECT count(*) FROM job_limits u JOIN runs ON runs.job_id = u.job_id"
    f" AND state IN {rows.ACTIVE_STATES} WHERE u.project_id = {{0}}.project_id"
    f" AND u.name = {{0}}.name) + {waiting.OF_LIMIT})"
)
MAXIMUM = (
    "coalesce((SELECT most FROM limits m WHERE m.project_id = {0}.project_id"
    " AND m.name = {0}.name), 1)"
)
_NAMED = (
    "SELECT job_id, project_id, name FROM job_limits"
    " WHERE job_id IN (SELECT value FROM json_each(?))"
)
_REMAINING = (
    f"SELECT project_id, name, {MAXIMUM.format('l')} - {ACTIVE.format('l')} FROM"
    " (SELECT value ->> 0 AS project_id, value ->> 1 AS name FROM json_each(?)) l"
)
_LIST = (
    "SELECT project_id, name, " + MAXIMUM.format("n") + ", " + ACTIVE.format("n") + ","
    " (SELECT count(*) FROM job_limits u WHERE u.project_id = n.project_id AND u.name = n.name)"
    " FROM (SELECT project_id, name FROM limits UNION SELECT project_id, name FROM job_limits) n"
)


def set_limit(sql: apsw.Cursor, limit: Limit) -> Limit:
    """See LimitStore.set_limit."""
    if sql.execute("SELECT 1 FROM projects WHERE id = ?", (limit.project_id,)).get is None:
        raise NotFoundError(f"no project {limit.project_id}", hint="create the project first")
    sql.execute(
        "REPLACE INTO limits (project_id, name, most) VALUES (?, ?, ?)",
        (limit.project_id, limit.name, limit.most),
    )
    row = sql.execute(
        f"{_LIST} WHERE project_id = ? AND name = ?", (limit.project_id, limit.name)
    ).fetchone()
    return rows.limit(row)


def delete_limit(sql: apsw.Cursor, project_id: int, name: str) -> None:
    """See LimitStore.delete_limit."""
    sql.execute("DELETE FROM limits WHERE project_id = ? AND name = ?", (project_id, name))
    if not sql.connection.changes():
        raise no_such("limit", name)


def list_limits(sql: apsw.Cursor, project_ids: tuple[int, ...] | None) -> list[Limit]:
    """See LimitStore.list_limits."""
    where = rows.of_projects(project_ids)
    limit_rows = sql.execute(f"{_LIST}{where} ORDER BY project_id, name", project_ids or ())
    return [rows.limit(row) for row in limit_rows.fetchall()]


def name_limits(sql: apsw.Cursor, job_id: int, project_id: int, names: Sequence[str]) -> None:
    """Store which limits a job uses."""
    sql.execute("DELETE FROM job_limits WHERE job_id = ?", (job_id,))
    sql.executemany(
        "INSERT INTO job_limits (project_id, name, job_id) VALUES (?, ?, ?)",
        [(project_id, name, job_id) for name in dict.fromkeys(names)],
    )
    sql.execute("UPDATE jobs SET limited = ? WHERE id = ?", (bool(names), job_id))


class SharedLimits:
    """The free capacity of shared limits; use one object per transaction."""

    def __init__(self, sql: apsw.Cursor) -> None:
        self._sql = sql
        self._remaining: dict[tuple[int, str], int] = {}
        self._named: dict[int, list[tuple[int, str]]] = {}

    def load(self, job_ids: Iterable[int]) -> None:
        """Read the limits of these jobs, which ``take`` needs."""
        new = [job_id for job_id in job_ids if job_id not in self._named]
        if not new:
            return
        named: list[Any] = self._sql.execute(_NAMED, (rows.json_list(new),)).fetchall()
        for job_id, project_id, name in named:
            self._named.setdefault(job_id, []).append((project_id, name))
        unknown = {(project_id, name) for _, project_id, name in named} - self._remaining.keys()
        room: list[Any] = self._sql.execute(
            _REMAINING, (rows.json_list(sorted(unknown)),)
        ).fetchall()
        self._remaining |= {(project_id, name): left for project_id, name, left in room}

    def take(self, job_id: int) -> bool:
        """Reserve capacity under every limit of the job, or none; return whether it worked."""
        named = self._named.get(job_id, ())
        if any(self._remaining[limit_key] <= 0 for limit_key in named):
            return False
        for limit_key in named:
            self._remaining[limit_key] -= 1
        return True
