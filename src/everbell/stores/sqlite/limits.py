"""Keeps count of the shared limits (``stores.limits``) while a claim selects queued runs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import apsw

from everbell.stores import rows
from everbell.stores.limits import IN_USE, MAXIMUM

_NAMED = """
    SELECT job_id, project_id, name FROM job_limits
    WHERE job_id IN (SELECT value FROM json_each(?))
"""
_REMAINING = f"""
    SELECT project_id, name, {MAXIMUM} - {IN_USE}
    FROM (SELECT value ->> 0 AS project_id, value ->> 1 AS name FROM json_each(?)) l
"""


class SharedLimits:
    """The free capacity of shared limits; use one object per transaction."""

    def __init__(self, sql: apsw.Cursor) -> None:
        self._sql = sql
        # A limit is identified by its project's id and its name.
        self._remaining: dict[tuple[int, str], int] = {}
        self._named: dict[int, list[tuple[int, str]]] = {}  # by the id of the job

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
