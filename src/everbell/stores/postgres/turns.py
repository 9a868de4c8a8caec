"""Selects the queued runs that a node claims next: projects take turns while it has capacity.

A claim has two steps. This module reads *candidates* without locking them, and chooses among them.
Then ``queue.claim`` locks and claims the chosen runs. If it misses some, both steps are repeated.

- A *page* is the first candidates of one project, in the order in which they were due.
- A *lane* is the runs of one project that call the same thing (``domain.runs.lanes``).
- The *room* is a copy of the node's capacity, from which each chosen run takes its share. A lane is
  *full* if the room has no place for another of its runs.
- A job is *excluded* from the search if the caller said so, or if one of its runs was refused.

In all statements, ``$1`` is the time, ``$2`` the excluded jobs and ``$3`` the node's labels.
"""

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
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql

Candidate = Any
"""A row with ``_COLUMNS``. It isn't converted, because most candidates are never chosen."""

_COLUMNS = f"""
    r.slot_us, r.job_id, r.trigger_id, r.due_us, r.project_id, needs_worker,
    {conditions.MAX_ACTIVE} AS max_active,
    {waiting.LANE.format("jobs")} AS lane
"""
_KEY = slice(3)
"""The part of a candidate that is the key of its run."""
_IS_CANDIDATE = f"""
    r.due_us <= $1
    AND r.job_id <> ALL ($2::bigint[])
    AND {conditions.TAKEABLE}
    AND {MATCHES_LABELS.format("$3")}
"""
_ORDER = "r.due_us, r.slot_us, r.job_id, r.trigger_id"
_LANE_OF_RUN = waiting.LANE.format("r")

_FIRST_PAGES = f"""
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
    CROSS JOIN LATERAL (
        SELECT {_COLUMNS} FROM runs r JOIN jobs ON id = r.job_id
        WHERE r.state = 'queued'
        AND r.project_id = p.project
        AND {_IS_CANDIDATE}
        ORDER BY {_ORDER} LIMIT $4
    ) w
"""
"""One page of ``$4`` candidates for each project."""
_WITH_KEYS = f"""
    SELECT {_COLUMNS}
    FROM unnest($4::bigint[], $5::bigint[], $6::text[]) AS a (slot, job, trigger)
    JOIN runs r ON r.slot_us = a.slot AND r.job_id = a.job AND r.trigger_id = a.trigger
    JOIN jobs ON id = r.job_id
    -- `|| ''` makes PostgreSQL find each run by its key, instead of by an index of queued runs.
    WHERE r.state || '' = 'queued'
    AND {_IS_CANDIDATE}
    ORDER BY {_ORDER}
"""
"""The candidates among the runs whose keys are in ``$4`` to ``$6``."""


def _page_query(lanes: str) -> str:
    """Return the query for ``$4`` candidates of the project ``$5``, without the full lanes ``$6``.

    ``lanes`` selects the ``number`` of each lane to search, and must end with a WHERE condition.
    """
    return f"""
        SELECT r.*
        FROM ({lanes} AND number <> ALL ($6::bigint[])) l
        CROSS JOIN LATERAL (
            SELECT {_COLUMNS} FROM runs r JOIN jobs ON id = r.job_id
            WHERE r.state = 'queued'
            AND r.project_id = $5
            -- With a range and this order, only the index of lanes can serve the query. With an
            -- equality, the plan may read the project's whole queue to find the runs of one lane.
            AND {_LANE_OF_RUN} BETWEEN number AND number
            AND {_IS_CANDIDATE}
            ORDER BY {_LANE_OF_RUN}, {_ORDER} LIMIT $4
        ) r
        ORDER BY {_ORDER} LIMIT $4
    """


_PAGE_OF_OPEN_LANES = _page_query(waiting.lanes_of("$5"))
_PAGE_OF_ALERTS = _page_query(
    f"SELECT number FROM (VALUES ({ALERTS}::bigint)) v (number) WHERE true"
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
        self._key_columns = () if keys is None else arrays.keys(dict.fromkeys(keys))
        self._capacity = Capacity(sys.maxsize, sys.maxsize) if room is None else room.copy()
        self._labels = None if labels is None else list(labels)
        # The runs that were chosen so far, each with its lane.
        self._chosen: dict[RunKey, Lane] = {}
        self._excluded_jobs = set(self._capacity.without_jobs)

    async def take(self, node: str, limit: int) -> list[Run]:
        """Claim up to ``limit`` runs."""
        claimed: list[Run] = []
        for retries in range(CONFLICT_RETRIES):
            try:
                choose = partial(self._choose, limit=limit - len(claimed))
                keys = await self._session.read(choose, quick=True)
                runs, locked_keys = await queue.claim(self._session, node, self._now_us, keys)
            except StoreUnavailable:
                if not claimed:
                    raise
                break  # the earlier claims are stored, so the node must receive them
            for run in runs:
                self._capacity.take(self._chosen[run.key])
            claimed += runs
            if len(runs) == len(keys):
                break
            if retries < LOCKED_RETRIES:
                # Locks are usually held for a moment, by another node that claims runs of the job.
                # So these runs don't count as refused, and can be chosen again.
                for key in locked_keys:
                    del self._chosen[key]
        return claimed

    async def _choose(self, sql: PostgresSql, limit: int) -> list[RunKey]:
        """Return runs to claim. They aren't locked, so another node may be faster."""
        while True:
            excluded_before = len(self._excluded_jobs)
            pages: dict[int, list[Candidate]] = {}
            for candidate in await self._read_first_pages(sql, limit):
                pages.setdefault(candidate["project_id"], []).append(candidate)
            room = self._capacity.copy()
            queues = []
            for project_id, page in pages.items():
                candidates = await self._read_past_full_lanes(sql, page, limit)
                first_due_us = page[0]["due_us"]
                queues.append(ProjectQueue(project_id, first_due_us, self._pick(candidates, room)))
            keys = list(islice(take_turns(queues, room), limit))
            # Jobs that were just excluded may have filled the pages, and hidden other candidates.
            if keys or len(self._excluded_jobs) == excluded_before:
                return keys

    async def _read_first_pages(self, sql: PostgresSql, limit: int) -> list[Candidate]:
        """Return a page of each project, or all candidates among the requested keys."""
        common = (self._now_us, list(self._excluded_jobs), self._labels)
        if self._key_columns:
            return await sql.rows(_WITH_KEYS, *common, *self._key_columns)
        return await sql.rows(_FIRST_PAGES, *common, max(limit, PAGE))

    async def _read_past_full_lanes(
        self, sql: PostgresSql, page: list[Candidate], limit: int
    ) -> list[Candidate]:
        """Return the first page of a project, and the candidates that its full lanes hide."""
        page_size = max(limit, PAGE)
        if len(page) < page_size or self._key_columns:
            return page  # the project has no further candidates
        project_id = page[0]["project_id"]
        room = self._capacity.copy()
        by_key: dict[tuple[int, int, str], Candidate] = {}
        full_lanes: set[int] = set()
        for _ in range(PAGES_MAX):
            unseen = {row[_KEY]: row for row in page if row[_KEY] not in by_key}
            by_key |= unseen
            if len(page) < page_size:
                break
            lanes = (Lane(project_id, row["needs_worker"], row["lane"]) for row in unseen.values())
            filled = _fill(room, lanes)
            if filled <= full_lanes:
                break  # no further lane is full, so the page hides nothing
            # Leave out all lanes that are known to be full, or each of them would cost a page.
            full_lanes |= filled
            full_lanes |= {lane.number for lane in room.full_lanes(project_id)}
            # The messages of alerts can start even if nothing else of the project can.
            query = _PAGE_OF_ALERTS if room.is_full(project_id) else _PAGE_OF_OPEN_LANES
            common = (self._now_us, list(self._excluded_jobs), self._labels)
            page = await sql.rows(query, *common, page_size, project_id, list(full_lanes))
        return list(by_key.values())

    def _pick(self, candidates: Iterable[Candidate], room: Capacity) -> Iterator[RunKey]:
        """Yield the candidates that fit into ``room``, and of each job no more than can be active.

        A run takes its room only when it is yielded, so that the projects share it turn by turn.
        """
        picked_of_job: Counter[int] = Counter()
        for candidate in candidates:
            slot_us, job_id, trigger_id, _, project_id, needs_worker, max_active, number = candidate
            key = RunKey(slot_us, job_id, trigger_id)
            lane = Lane(project_id, needs_worker, number)
            if key in self._chosen:
                # It couldn't be claimed and is still queued, so its job or a limit is full.
                self._excluded_jobs.add(job_id)
            if job_id in self._excluded_jobs or room.waits_for(lane):
                continue
            if picked_of_job[job_id] == max_active:
                continue
            room.take(lane)
            picked_of_job[job_id] += 1
            self._chosen[key] = lane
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
