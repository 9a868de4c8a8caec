"""Selects the queued runs that a node claims next: projects take turns while it has capacity."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any

from everbell.domain.errors import StoreUnavailable
from everbell.domain.projects.sharing import Capacity, ProjectQueue, take_turns
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.lanes import ALERTS, Lane
from everbell.stores import conditions, waiting
from everbell.stores.postgres import arrays, queue
from everbell.stores.postgres.due_jobs import MATCHES_LABELS
from everbell.stores.postgres.session import PostgresSql, Session

_COLUMNS = (
    "r.slot_us, r.job_id, r.trigger_id, r.due_us, r.project_id, needs_worker,"
    f" {conditions.MAX_ACTIVE}, {waiting.LANE.format('jobs')}"
)
_ORDER = "r.due_us, r.slot_us, r.job_id, r.trigger_id"
_FIRST_RUNS = (
    f"SELECT {_COLUMNS} FROM runs r JOIN jobs ON id = r.job_id WHERE r.state = 'queued' AND {{}}"
    f" AND r.due_us <= $1 AND r.job_id <> ALL ($2::bigint[]) AND {conditions.TAKEABLE}"
    f" AND {MATCHES_LABELS.format('$3')} ORDER BY {{}}{_ORDER} LIMIT $4"
)
_LANE = waiting.LANE.format("r")
# With a range and in this order, only the index of lanes can serve it. With an equality, the plan
# may read the project's whole queue to find the runs of one lane.
_OF_LANE = _FIRST_RUNS.format(
    f"r.project_id = $5 AND {_LANE} BETWEEN number AND number", f"{_LANE}, "
)
_OF_LANES = (
    "SELECT r.* FROM ({} AND number <> ALL ($6::bigint[])) l"
    f" CROSS JOIN LATERAL ({_OF_LANE}) r ORDER BY {_ORDER} LIMIT $4"
)
_OPEN_LANES = _OF_LANES.format(waiting.lanes_of("$5"))
_ALERTS = _OF_LANES.format(f"SELECT number FROM (VALUES ({ALERTS}::bigint)) v (number) WHERE true")
_WAITING = f"""
    WITH RECURSIVE first_due AS MATERIALIZED (
        SELECT project_id FROM runs WHERE state = 'queued' AND due_us <= $1
        ORDER BY due_us LIMIT {waiting.FEW_DUE}
    ), with_queued_runs (project) AS (
        -- One index lookup for each project, and only if `first_due` may have left some out.
        (SELECT project_id FROM runs
            WHERE state = 'queued' AND (SELECT count(*) FROM first_due) = {waiting.FEW_DUE}
            ORDER BY project_id LIMIT 1)
        UNION ALL
        SELECT (SELECT project_id FROM runs WHERE state = 'queued' AND project_id > project
            ORDER BY project_id LIMIT 1)
        FROM with_queued_runs WHERE project IS NOT NULL
    )
    SELECT w.*
    FROM (SELECT project FROM with_queued_runs UNION SELECT project_id FROM first_due) p
    CROSS JOIN LATERAL ({_FIRST_RUNS.format("r.project_id = p.project", "")}) w
"""
_WANTED = (
    f"SELECT {_COLUMNS} FROM unnest($4::bigint[], $5::bigint[], $6::text[]) AS a (slot, job, what)"
    " JOIN runs r ON r.slot_us = a.slot AND r.job_id = a.job AND r.trigger_id = a.what"
    " JOIN jobs ON id = r.job_id WHERE r.state || '' = 'queued' AND r.due_us <= $1"
    f" AND r.job_id <> ALL ($2::bigint[]) AND {conditions.TAKEABLE}"
    f" AND {MATCHES_LABELS.format('$3')} ORDER BY {_ORDER}"
)


CONFLICT_RETRIES = 20
"""How many times other runs are selected right away if some could not be claimed."""
LOCKED_RETRIES = 3
"""How many times runs that another session has locked are retried."""
PAGES_MAX = 20
"""How many pages of a project are read to get past its full lanes."""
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
                ((key.slot_us, key.job_id, key.trigger_id) for key in wanted), 3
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

    async def _choose(self, sql: PostgresSql, limit: int) -> list[RunKey]:
        """Return runs to claim. They aren't locked, so another node may be faster."""
        while True:
            full = len(self._full)
            of_project: dict[int, list[Any]] = {}
            for row in await self._find(sql, limit):
                of_project.setdefault(row[4], []).append(row)
            room = self._capacity.copy()
            queues = []
            for project_id, page in of_project.items():
                runs = self._taking(await self._past_full(sql, page, limit), room)
                queues.append(ProjectQueue(project_id, page[0][3], runs))
            chosen = list(islice(take_turns(queues, room), limit))
            if chosen or len(self._full) == full:
                return chosen

    async def _find(self, sql: PostgresSql, limit: int) -> list[Any]:
        at = (self._now_us, list(self._full), self._labels)
        if self._key_columns:
            return await sql.rows(_WANTED, *at, *self._key_columns)
        return await sql.rows(_WAITING, *at, max(limit, PAGE))

    async def _past_full(self, sql: PostgresSql, page: list[Any], limit: int) -> list[Any]:
        """Return the first page of a project's runs, and the runs that full lanes hide in it."""
        size = max(limit, PAGE)
        if len(page) < size or self._key_columns:
            return page
        project_id = page[0][4]
        room = self._capacity.copy()
        known: dict[Any, Any] = {}
        full: set[int] = set()
        for _ in range(PAGES_MAX):
            new = {row[:3]: row for row in page if row[:3] not in known}
            known |= new
            if len(page) < size:
                break
            filled = _fill(room, (Lane(project_id, row[5], row[7]) for row in new.values()))
            if filled <= full:
                break
            # Leave out all lanes that are known to be full, or each of them would cost a page.
            full |= filled | {lane.number for lane in room.full_lanes(project_id)}
            query = _ALERTS if room.is_full(project_id) else _OPEN_LANES
            at = (self._now_us, list(self._full), self._labels)
            page = await sql.rows(query, *at, size, project_id, list(full))
        return list(known.values())

    def _taking(self, found: Iterable[Any], room: Capacity) -> Iterator[RunKey]:
        """Return runs of a project, and of each job no more than can be active."""
        chosen: Counter[int] = Counter()
        for slot_us, job_id, trigger_id, _, project_id, needs_worker, most, number in found:
            key = RunKey(slot_us, job_id, trigger_id)
            lane = Lane(project_id, needs_worker, number)
            if key in self._lanes:
                # It couldn't be claimed and is still queued, so its job or a limit is full.
                self._full.add(job_id)
            if job_id in self._full or room.waits_for(lane) or chosen[job_id] == most:
                continue
            room.take(lane)
            chosen[job_id] += 1
            self._lanes[key] = lane
            yield key


def _fill(room: Capacity, lanes: Iterable[Lane]) -> set[int]:
    """Take room for one run for each of ``lanes``; return the numbers of the lanes that filled."""
    filled: set[int] = set()
    for lane, count in Counter(lanes).items():
        fitting = room.fitting(lane, count)
        room.take(lane, fitting)
        if fitting < count:
            filled.add(lane.number)
    return filled
