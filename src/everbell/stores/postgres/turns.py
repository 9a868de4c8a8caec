"""Selects the queued runs that a node claims next: projects take turns while it has capacity."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any

from everbell.domain.errors import StoreUnavailable
from everbell.domain.projects.sharing import Capacity, Lane, take_turns
from everbell.domain.run import Run, RunKey
from everbell.stores.postgres import arrays, queue
from everbell.stores.postgres.claims import MATCHES_LABELS, TAKEABLE
from everbell.stores.postgres.session import Session, Sql

_COLUMNS = "r.slot_us, r.job_id, r.trigger_id, r.due_us, r.project_id, needs_worker, max_active"
_ORDER = "r.due_us, r.slot_us, r.job_id, r.trigger_id"
# Find the projects with queued runs first, with one index lookup for each.
_WAITING = (
    "WITH RECURSIVE p (project) AS ("
    "(SELECT project_id FROM runs WHERE state = 'queued' ORDER BY project_id LIMIT 1)"
    " UNION ALL SELECT (SELECT project_id FROM runs WHERE state = 'queued'"
    " AND project_id > p.project ORDER BY project_id LIMIT 1) FROM p WHERE p.project IS NOT NULL)"
    f" SELECT w.* FROM p CROSS JOIN LATERAL (SELECT {_COLUMNS} FROM runs r"
    " JOIN jobs ON id = r.job_id WHERE r.state = 'queued' AND r.project_id = p.project"
    f" AND r.due_us <= $1 AND r.job_id <> ALL ($2::bigint[]) AND {TAKEABLE}"
    f" AND {MATCHES_LABELS.format('$3')} ORDER BY {_ORDER} LIMIT $4) w"
)
_WANTED = (
    f"SELECT {_COLUMNS} FROM unnest($4::bigint[], $5::bigint[], $6::text[]) AS a (slot, job, what)"
    " JOIN runs r ON r.slot_us = a.slot AND r.job_id = a.job AND r.trigger_id = a.what"
    " JOIN jobs ON id = r.job_id WHERE r.state || '' = 'queued' AND r.due_us <= $1"
    f" AND r.job_id <> ALL ($2::bigint[]) AND {TAKEABLE} AND {MATCHES_LABELS.format('$3')}"
    f" ORDER BY {_ORDER}"
)


CONFLICT_RETRIES = 20
"""How many times other runs are selected right away if some could not be claimed."""
LOCKED_RETRIES = 3
"""How many times runs that another session has locked are retried."""
PAGE = 100
"""Minimum number of queued runs of each project that are considered for a claim."""


async def take_queued(
    session: Session,
    node: str,
    now_us: int,
    limit: int,
    keys: Sequence[RunKey] | None = None,
    *,
    room: Capacity | None = None,
    labels: Collection[str] | None = None,
) -> list[Run]:
    """See RunStore.take_queued."""
    return await QueueClaimer(session, now_us, keys, room, labels).take(node, limit)


class QueueClaimer:
    """Claims queued runs for a node; use one object per call of ``take_queued``."""

    def __init__(
        self,
        session: Session,
        now_us: int,
        keys: Sequence[RunKey] | None,
        room: Capacity | None,
        labels: Collection[str] | None,
    ) -> None:
        self._session = session
        self._now_us = now_us
        self._key_columns: Sequence[Any] = ()
        if keys is not None:
            wanted = dict.fromkeys(keys)
            self._key_columns = arrays.columns(
                ((it.slot_us, it.job_id, it.trigger_id) for it in wanted), 3
            )
        self._capacity = Capacity(sys.maxsize, sys.maxsize) if room is None else room.copy()
        self._labels = None if labels is None else list(labels)
        self._lanes: dict[RunKey, Lane] = {}
        self._full = set(self._capacity.without_jobs)

    async def take(self, node: str, limit: int) -> list[Run]:
        """Claim up to ``limit`` runs."""
        taken: list[Run] = []
        for turn in range(CONFLICT_RETRIES):
            try:
                chosen = await self._session.read(
                    partial(self._choose, limit=limit - len(taken)), quick=True
                )
                runs, busy = await queue.claim(self._session, node, self._now_us, chosen)
            except StoreUnavailable:
                if not taken:
                    raise
                break
            for run in runs:
                self._capacity.take(self._lanes[run.key])
            taken += runs
            if len(runs) == len(chosen):
                break
            for key in busy if turn < LOCKED_RETRIES else ():
                # Locks are usually held for a moment, by another node that claims runs of the job.
                del self._lanes[key]
        return taken

    async def _choose(self, sql: Sql, limit: int) -> list[RunKey]:
        """Return runs to claim. They aren't locked, so another node may be faster."""
        while True:
            full = len(self._full)
            waiting: dict[int, list[Any]] = {}
            for row in await self._find(sql, limit):
                waiting.setdefault(row[4], []).append(row)
            room = self._capacity.copy()
            lines = [
                (project_id, found[0][3], self._line(found, room))
                for project_id, found in waiting.items()
            ]
            chosen = list(islice(take_turns(lines, room), limit))
            if chosen or len(self._full) == full:
                return chosen

    async def _find(self, sql: Sql, limit: int) -> list[Any]:
        at = (self._now_us, list(self._full), self._labels)
        if self._key_columns:
            return await sql.rows(_WANTED, *at, *self._key_columns)
        return await sql.rows(_WAITING, *at, max(limit, PAGE))

    def _line(self, found: Iterable[Any], room: Capacity) -> Iterator[RunKey]:
        """Return runs of a project, and of each job no more than can be active."""
        chosen: Counter[int] = Counter()
        for slot_us, job_id, trigger_id, _, project_id, needs_worker, most in found:
            key, lane = RunKey(slot_us, job_id, trigger_id), (project_id, needs_worker)
            if key in self._lanes:
                # It couldn't be claimed and is still queued, so its job or a limit is full.
                self._full.add(job_id)
            if job_id in self._full or room.refusal(lane) or chosen[job_id] == most:
                continue
            room.take(lane)
            chosen[job_id] += 1
            self._lanes[key] = lane
            yield key
