"""Partitions by day: created in advance or on demand, and dropped when they are too old."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Any

import asyncpg

from everbell.domain.errors import StoreError, StoreUnavailable
from everbell.stores import rows
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import NeedsFullPath, Session

DAY_US = 86_400_000_000
AHEAD = 7
NEAR = 400
"""Days before today that can get a separate partition; more distant days share one."""
TRIES = 10
SWEEP = 5000
SWEEPS = 10
_KNOWN = (
    "SELECT floor(extract(epoch FROM now()) / 86400)::bigint, array_agg(from_us / 86400000000)"
    " FROM partitions WHERE parent = 'ended_runs'"
)
_ENDED = f"state NOT IN {rows.UNFINISHED_STATES}"
_FOUND = (
    f"SELECT {rows.KEY} FROM runs WHERE ({rows.KEY}) > ($1, $2, $3) AND {_ENDED}"
    f" ORDER BY {rows.KEY} LIMIT {SWEEP}"
)
_MOVE = (
    "WITH gone AS (DELETE FROM runs r USING unnest($1::bigint[], $2::bigint[], $3::text[])"
    " AS a (slot, job, trigger) WHERE r.slot_us = a.slot AND r.job_id = a.job"
    f" AND r.trigger_id = a.trigger AND {_ENDED} RETURNING {rows.RUN_OF_R}, r.input)"
    f" INSERT INTO ended_runs ({rows.RUN}, input) SELECT * FROM gone ON CONFLICT DO NOTHING"
)


class Days:
    """The partitions that this node knows."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._today = 0
        self._known: set[int] = set()
        self._swept: tuple[int, int, str] = arrays.LOWEST

    async def ahead(self, days: int = AHEAD) -> None:
        """Create the partitions of today and the coming days, by the clock of the server.

        Raises StoreUnavailable (not reachable, or a missing right).
        """
        row = await self._session.fetch_one(_KNOWN)
        self._today, self._known = row[0], set(row[1] or ())
        await self._make(range(self._today, self._today + days + 1))

    async def ensure_partitions(self, slots: Iterable[int]) -> None:
        """Create partitions for slots around today. If that fails, the shared one is used.

        A later day gets its partitions when it is near, because each one slows down all queries.
        """
        wanted = {slot // DAY_US for slot in slots} - self._known
        near = sorted(day for day in wanted if -NEAR <= day - self._today <= AHEAD)
        with contextlib.suppress(StoreError):
            await self._make(near)

    async def _make(self, days: Iterable[int]) -> None:
        for day in days:
            if day not in self._known and await self._call("SELECT make_day_2($1)", day):
                self._known.add(day)

    async def _call(self, query: str, value: int) -> Any:
        """Return the row, or None if other sessions kept the tables locked."""
        for _ in range(TRIES):
            try:
                return await self._session.fetch_one(query, value)
            except NeedsFullPath:
                continue
            except StoreUnavailable as error:
                if not isinstance(error.__cause__, asyncpg.LockNotAvailableError):
                    raise
        return None

    async def drop(self, before_us: int) -> int:
        """Drop old partitions; return how many runs they had."""
        gone = 0
        while True:
            row = await self._call("SELECT dropped, gone FROM drop_day_2($1)", before_us)
            if row is None or row[0] is None:
                return gone
            gone += row[1]

    async def sweep(self) -> None:
        """Move some of the ended runs that are still in ``runs``."""
        for _ in range(SWEEPS):
            swept_rows = await self._session.read(lambda sql: sql.rows(_FOUND, *self._swept))
            await self.ensure_partitions(row[0] for row in swept_rows)
            with contextlib.suppress(NeedsFullPath):  # another node moves them
                await self._session.fetch_all(_MOVE, *arrays.columns(map(tuple, swept_rows), 3))
            if len(swept_rows) < SWEEP:
                self._swept = arrays.LOWEST
                return
            last = swept_rows[-1]
            self._swept = (last[0], last[1], last[2])
