"""Reads the queued runs that a node may claim; ``stores.selection`` selects among them.

A project's *queue* is its queued runs that are due, oldest first. Usually its first page is enough.
But the queue may begin with 20,000 runs of a job that is *full*, at its concurrency limit, and the
runs after them must still start.

Reading that far at once would keep other writes waiting. So after the first page, a queue is read
in *parts* of about ``SCAN_MAX`` runs. One call reads at most two parts: the first one, and the one
after the position where the previous call stopped. A *full scan* of all queues can therefore take
several calls.

A *lane* is the runs of a project that call the same thing, such as one server. If the node has no
room for a lane, the queries skip it as a whole.
"""

from collections.abc import Collection, Generator, Iterable, Iterator, Sequence
from itertools import islice, starmap
from string.templatelib import Template
from typing import Any, NamedTuple

import apsw

from everbell.domain.projects.sharing import Capacity, ProjectQueue, round_robin
from everbell.domain.run import RunKey
from everbell.domain.runs.lanes import ALERTS
from everbell.stores import conditions, permits, rows, selection, waiting
from everbell.stores.dialect import SQLITE
from everbell.stores.selection import (
    BEGIN,
    CANDIDATE,
    ORDER,
    Blocked,
    Candidate,
    Key,
    Position,
    SelectedRuns,
)
from everbell.stores.sqlite.queries.shared import execute, run_shared

PAGE = 256
SCAN_MAX = 5000
"""The number of runs in a part. A call can't read all, because there may be a million."""

_NO_LANE = -1
"""A number that no lane has, for a query that must find nothing."""
# The index of the queue doesn't have the attempt. Most jobs have no retry, which is cheaper to see.
_IS_RETRY = f"""(
    EXISTS (SELECT 1 FROM runs WHERE job_id = scanned.job_id AND {permits.IS_QUEUED_RETRY})
    AND 1 < (
        SELECT attempt FROM runs
        WHERE ({rows.KEY}) = (scanned.slot_us, scanned.job_id, scanned.trigger_id)
    )
)"""
_LANE = waiting.LANE.format("runs")
_KEYS = "SELECT slot_us AS slot, job_id AS job, trigger_id AS trigger_name"


class FullScan(NamedTuple):
    """How far the long queues have been read. A store keeps this between calls."""

    positions: dict[int, Position]
    """Where the previous call stopped, for each project with a long queue."""
    unfinished: frozenset[int] = frozenset()
    """The projects whose queues this full scan hasn't read to their end. Until it is empty, the
    store's ``is_queue_searched`` is false, which tells the node to call again. The other queues
    start again from the front, without prolonging the scan."""


class _ScanProgress:
    """Collects the positions that one call leaves for the next."""

    def __init__(self, previous: FullScan) -> None:
        self._previous = previous
        self._positions: dict[int, Position] = {}

    def carry_over(self, project_id: int) -> None:
        """Keep a queue's position from the previous call. All others are forgotten."""
        if project_id in self._previous.positions:
            self._positions[project_id] = self._previous.positions[project_id]

    def skip_ahead(self, project_id: int, position: Position) -> Position:
        """Return where the previous call stopped, or ``position`` if that is further on."""
        return max(position, self._positions.get(project_id, position))

    def advance(self, project_id: int, end: Position | None) -> None:
        """Note where this call has stopped reading a queue; None = it has reached the end."""
        if end is None:
            self._positions.pop(project_id, None)
        else:
            self._positions[project_id] = end

    def finish(self) -> FullScan:
        """Return the state for the next call."""
        with_more_runs = frozenset(self._positions)
        if not self._previous.unfinished:  # that scan was complete, so a new one begins
            return FullScan(self._positions, unfinished=with_more_runs)
        return FullScan(self._positions, unfinished=self._previous.unfinished & with_more_runs)


def _is_unblocked(project_id: int, blocked: Blocked) -> Template:
    """Return the condition that neither the job of the run ``scanned`` nor its limits are full."""

    def blocked_jobs(job_ids: list[int], limit_names: list[str]) -> Template:
        return t"""
            SELECT value FROM json_each({rows.json_list(job_ids)})
            UNION ALL
            SELECT job_id FROM json_each({rows.json_list(limit_names)})
            CROSS JOIN job_limits WHERE project_id = {project_id} AND name = value
        """

    for_first_attempts = blocked_jobs(blocked.job_ids, blocked.limit_names)
    for_retries = blocked_jobs(blocked.job_ids_for_retries, blocked.limit_names_for_retries)
    return t"""(
        job_id NOT IN ({for_first_attempts})
        -- A retry has its place already, so fewer jobs and limits are full for it.
        OR {_IS_RETRY:sql} AND job_id NOT IN ({for_retries})
    )"""


def _queued_lanes(project_id: int) -> Template:
    """Return the query for the lanes of a project's queued runs, with one index lookup for each."""
    of_runs = t"SELECT {_LANE:sql} FROM runs WHERE state = 'queued' AND project_id = {project_id}"
    return t"""
        WITH RECURSIVE lanes (number) AS (
            SELECT ({of_runs} ORDER BY {_LANE:sql} LIMIT 1)
            UNION ALL
            SELECT ({of_runs} AND {_LANE:sql} > number ORDER BY {_LANE:sql} LIMIT 1)
            FROM lanes WHERE number IS NOT NULL
        )
        SELECT number FROM lanes WHERE number IS NOT NULL
    """


_FIRST_DUE = f"""
    SELECT project_id, due_us FROM runs INDEXED BY runs_queued
    WHERE state = 'queued' AND due_us <= ?
    ORDER BY due_us LIMIT {waiting.FEW_DUE}
"""
_NEXT_PROJECT = """
    SELECT project_id, due_us FROM runs
    WHERE state = 'queued' AND project_id > ?
    ORDER BY project_id, due_us LIMIT 1
"""


class RunSelector:
    """Selects runs within the capacity of jobs, shared limits and the node; use one per call.

    ``full_scan``: that of the previous call; ``startable`` replaces it for the next call.
    ``labels``: those of the node; None = it may run any job.
    """

    def __init__(
        self,
        sql: apsw.Cursor,
        now_us: int,
        capacity: Capacity | None,
        full_scan: FullScan,
        labels: Collection[str] | None,
    ) -> None:
        self._sql = sql.connection.cursor()
        self._now_us = now_us
        self._selection = SelectedRuns(capacity, now_us)
        self.full_scan = full_scan
        self._is_takeable = t"{conditions.TAKEABLE:sql} AND {conditions.matches_labels(labels)}"

    def startable(self, limit: int, keys: Sequence[RunKey] | None) -> list[Key]:
        """Return the keys of queued runs that can start, in the order of their turns."""
        if keys is not None:
            return self._take_in_turns(self._by_keys(keys), limit)
        progress = _ScanProgress(self.full_scan)
        chosen = self._take_in_turns(self._all(progress), limit)
        self.full_scan = progress.finish()
        return chosen

    def _take_in_turns(self, queues: Iterable[ProjectQueue[Key]], limit: int) -> list[Key]:
        """Take one run of each queue in turn. The queues are lazy: only this makes them read."""
        return list(islice(round_robin(queues, self._selection.capacity), limit))

    def _all(self, progress: _ScanProgress) -> Iterator[ProjectQueue[Key]]:
        """Yield the queue of each project that has due runs."""
        for project_id, due_us in sorted(self._first_due_us().items()):
            progress.carry_over(project_id)
            candidates = self._queue(project_id, progress)
            yield ProjectQueue(project_id, due_us, self._select(candidates))

    def _first_due_us(self) -> dict[int, int]:
        """Return when the first run was due, for each project that has due runs."""
        # If only a few runs are due, one query returns them all.
        first_runs: list[Any] = self._sql.execute(_FIRST_DUE, (self._now_us,)).fetchall()
        if len(first_runs) < waiting.FEW_DUE:
            return dict(reversed(first_runs))  # reversed, so that a project's first run wins

        # There may be a million, so look up the first queued run of each project instead.
        first_due_us: dict[int, int] = {}
        row: Any = self._sql.execute(_NEXT_PROJECT, (0,)).fetchone()
        while row is not None:
            project_id, due_us = row
            if due_us <= self._now_us:
                first_due_us[project_id] = due_us
            row = self._sql.execute(_NEXT_PROJECT, (project_id,)).fetchone()
        return first_due_us

    def _by_keys(self, keys: Iterable[RunKey]) -> Iterator[ProjectQueue[Key]]:
        keys_json = rows.json_list((key.slot_us, key.job_id, key.trigger_id) for key in keys)
        given = t"""
            SELECT DISTINCT value ->> 0 AS slot, value ->> 1 AS job, value ->> 2 AS trigger_name
            FROM json_each({keys_json})
        """
        of_project: dict[int, list[Candidate]] = {}
        for candidate in self._read_candidates(given):
            of_project.setdefault(candidate.project_id, []).append(candidate)
        for project_id, candidates in of_project.items():
            yield ProjectQueue(project_id, candidates[0].due_us, self._select(candidates))

    def _select(self, candidates: Iterable[Candidate]) -> Iterator[Key]:
        return (candidate.key for candidate in candidates if self._selection.take(candidate))

    def _queue(self, project_id: int, progress: _ScanProgress) -> Iterator[Candidate]:
        """Yield a queue's first page and first part, and then the next part of the full scan."""
        positions = self._positions(project_id, BEGIN)
        page = self._read_candidates(t"{_KEYS:sql} FROM ({positions} LIMIT {PAGE:sql})")
        yield from page

        # `end` is where reading has stopped; None = the queue has no more runs.
        end = None
        if len(page) == PAGE:
            end = yield from self._part(project_id, page[-1].position)
        if end is not None:
            end = yield from self._part(project_id, progress.skip_ahead(project_id, end))

        # If the caller has enough runs earlier, we never get here, and the old position stays.
        progress.advance(project_id, end)

    def _part(
        self, project_id: int, after: Position
    ) -> Generator[Candidate, None, Position | None]:
        """Yield runs page by page. Return where the part ended; None = there are no more."""
        run_shared(self._sql, self._selection.load_full)
        for _ in range(0, SCAN_MAX, PAGE):
            # Both queries must skip the same lanes. They share `positions`, because more lanes may
            # fill up while the caller takes runs from the page.
            positions = self._positions(project_id, after)
            page = self._read_later_page(project_id, positions)
            yield from page
            if len(page) < PAGE:
                # The page is short because the queue has ended, or because the scan has.
                last_scanned = t"{positions} LIMIT 1 OFFSET {SCAN_MAX - 1:sql}"
                end: Position | None = execute(self._sql, last_scanned).fetchone()
                return end
            after = page[-1].position
        return after

    def _positions(self, project_id: int, after: Position) -> Template:
        """Return the query for the positions of a queue's further runs, except in full lanes.

        It only reads an index, so the runs of blocked jobs cost little.
        """
        index = "runs_in_lane"
        lanes_to_skip = self._selection.full_lanes(project_id)
        if self._selection.capacity.is_full(project_id):
            # Only alerts can still start, because they have their own capacity.
            lane = _NO_LANE if ALERTS in lanes_to_skip else ALERTS
            is_in_lane = t"{_LANE:sql} IN ({lane:sql})"
        elif lanes_to_skip:
            is_not_full = f"number NOT IN ({rows.id_list(lanes_to_skip)})"
            is_in_lane = t"{_LANE:sql} IN ({_queued_lanes(project_id)} AND {is_not_full:sql})"
        else:
            index = "runs_queued_of"
            is_in_lane = t"true"
        return t"""
            SELECT {ORDER:sql} FROM runs INDEXED BY {index:sql}
            WHERE state = 'queued' AND project_id = {project_id} AND {is_in_lane}
            AND due_us <= {self._now_us} AND ({ORDER:sql}) > ({after:each})
            ORDER BY {ORDER:sql}
        """

    def _read_later_page(self, project_id: int, positions: Template) -> list[Candidate]:
        """Return a page of the next ``SCAN_MAX`` runs that aren't known to be blocked."""
        blocked = self._selection.blocked(project_id)
        unblocked = t"""
            {_KEYS:sql} FROM ({positions} LIMIT {SCAN_MAX:sql}) scanned
            WHERE {_is_unblocked(project_id, blocked)}
        """
        may_start = t"{self._is_takeable} AND {selection.may_fit(SQLITE, blocked)}"
        return self._read_candidates(unblocked, may_start, f"LIMIT {PAGE}")

    def _read_candidates(
        self, keys: Template, condition: Template = t"true", limit_clause: str = ""
    ) -> list[Candidate]:
        """Return the due runs among ``keys``, and read the free capacity of their jobs and limits.

        ``keys`` is a query with the columns slot, job and trigger_name.
        """
        query = t"""
            SELECT {CANDIDATE:sql}, {self._is_takeable}
            FROM ({keys})
            CROSS JOIN runs ON slot_us = slot AND job_id = job AND trigger_id = trigger_name
            CROSS JOIN jobs ON id = job_id
            WHERE state = 'queued' AND due_us <= {self._now_us} AND {condition}
            ORDER BY {ORDER:sql} {limit_clause:sql}
        """
        candidates = list(starmap(Candidate, execute(self._sql, query).fetchall()))
        run_shared(self._sql, self._selection.load, candidates)
        return candidates
