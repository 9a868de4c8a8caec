"""Selects queued runs that can start: projects take turns, and jobs and limits must not be full.

A project's *queue* is its queued runs that are due, oldest first. It is read in *pages*, and a
*part* is the pages of about ``SCAN_MAX`` runs. One call reads at most two parts of a queue: the
first one, and the one after the *position* where the previous call stopped. So runs that can't
start never hide the rest of a long queue.

``stores.waiting`` defines lanes and lingering work.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection, Generator, Iterable, Iterator, Sequence
from itertools import islice, starmap
from typing import Any, NamedTuple

import apsw
import msgspec

from everbell.domain.projects.sharing import Capacity, ProjectQueue, take_turns
from everbell.domain.run import RunKey
from everbell.domain.runs.lanes import ALERTS, ANY_LANE, Lane
from everbell.stores import conditions, rows, waiting
from everbell.stores.sql import named
from everbell.stores.sqlite import limits
from everbell.stores.sqlite.shared import execute

Key = tuple[int, int, str]
"""The key of a run: slot, job, trigger."""
Position = tuple[int, int, int, str]
"""The position of a queued run in its project's queue: due, slot, job, trigger."""

PAGE = 256
SCAN_MAX = 5000
"""The number of runs in a part. A call can't read all, because there may be a million."""
SKIPS_MAX = 16
"""After this many runs of a job were passed over, later pages leave the job out."""

_BEGIN: Position = (-rows.MAX_ID, 0, 0, "")
_NO_LANE = -1
_ORDER = "due_us, slot_us, job_id, trigger_id"


class _Queued(msgspec.Struct, frozen=True):
    """A queued run, with what decides whether it can start. Booleans are 0 or 1."""

    due_us: int
    slot_us: int
    job_id: int
    trigger_id: str
    project_id: int
    needs_worker: int
    max_active: int | None
    has_shared_limits: int
    may_take: int
    """No hold or quarantine stops the run."""
    run_on: str
    job_serves: int
    """The job is neither disabled nor parked, or the run ignores that."""
    lane_number: int


def _details_query(keys: str) -> str:
    """Return the query for ``_Queued``; the query ``keys`` returns slot, job and trigger_name."""
    return f"""
        SELECT {_ORDER}, runs.project_id, needs_worker,
            {conditions.MAX_ACTIVE},
            limited,
            {conditions.MAY_TAKE} AND quarantined = '',
            run_on,
            {conditions.IGNORES_STOP} OR (enabled = 1 AND parked = ''),
            {waiting.LANE.format("jobs")}
        FROM ({keys})
        CROSS JOIN runs ON slot_us = slot AND job_id = job AND trigger_id = trigger_name
        CROSS JOIN jobs ON id = job_id
        WHERE state = 'queued' AND due_us <= :now
        ORDER BY {_ORDER}
    """


class _QueueQueries(NamedTuple):
    """The queries that look at the next ``:scanned`` runs of a project's queue."""

    page: str
    """The first ``PAGE`` of these runs that don't belong to the jobs ``:left_out``."""
    last_scanned: str
    """The position of the last of these runs; no row = the queue ends earlier."""


def _queue_queries(index: str, condition: str) -> _QueueQueries:
    """Return the queries for the runs of a queue that meet a condition."""
    # This query only reads an index, so the runs of jobs that are left out cost little.
    positions = f"""
        SELECT {_ORDER} FROM runs INDEXED BY {index}
        WHERE state = 'queued' AND project_id = :project
        AND {condition}
        AND due_us <= :now
        AND ({_ORDER}) > (:after_due, :after_slot, :after_job, :after_trigger)
        ORDER BY {_ORDER}
    """
    keys = f"""
        SELECT slot_us AS slot, job_id AS job, trigger_id AS trigger_name
        FROM ({positions} LIMIT :scanned)
        WHERE job_id NOT IN (SELECT value FROM json_each(:left_out))
        ORDER BY {_ORDER} LIMIT :page
    """
    return _QueueQueries(_details_query(keys), f"{positions} LIMIT 1 OFFSET :scanned - 1")


_LANE = waiting.LANE.format("runs")
_LANES = "<lanes>"
"""Stands for a list of lane numbers in a query."""
_ALL_LANES = _queue_queries("runs_queued_of", "true")
_ONLY_LANES = _queue_queries("runs_in_lane", f"{_LANE} IN ({_LANES})")
_OTHER_LANES = _queue_queries(
    "runs_in_lane", f"{_LANE} IN ({waiting.lanes_of(':project')} AND number NOT IN ({_LANES}))"
)
_BY_KEYS = _details_query("""
    SELECT DISTINCT value ->> 0 AS slot, value ->> 1 AS job, value ->> 2 AS trigger_name
    FROM json_each(:keys)
""")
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
_COUNT_ACTIVE = f"""
    SELECT value,
        -- Lingering work counts too.
        (SELECT count(*) FROM runs WHERE job_id = value AND state IN {rows.ACTIVE_STATES})
            + {waiting.OF_JOB.format("value")}
    FROM json_each(?)
"""


class RunSelector:
    """Selects runs within the capacity of jobs, shared limits and the node; use one per call.

    ``positions``: where the previous call stopped, for each project with a long queue. The selector
    updates it. ``labels``: those of the node; None = it may run any job.
    """

    def __init__(
        self,
        sql: apsw.Cursor,
        now_us: int,
        room: Capacity | None,
        positions: dict[int, Position],
        labels: Collection[str] | None,
    ) -> None:
        self._sql = sql.connection.cursor()
        self._now_us = now_us
        self._room = Capacity(sys.maxsize, sys.maxsize) if room is None else room.copy()
        self._positions = positions
        self._labels = labels
        self._free_by_job: dict[int, int] = {}  # how many more runs may start
        self._without_jobs = frozenset(self._room.without_jobs)
        self._limits = limits.SharedLimits(sql)
        self._skips: Counter[int] = Counter()  # runs that were passed over, by job
        self._full_lanes: set[Lane] = set()

    def startable(self, limit: int, keys: Sequence[RunKey] | None) -> list[Key]:
        """Return the keys of queued runs that can start, in the order of their turns."""
        queues = self._all() if keys is None else self._by_keys(keys)
        return list(islice(take_turns(queues, self._room), limit))

    def _all(self) -> Iterator[ProjectQueue[Key]]:
        for project_id, due_us in sorted(self._first_due_us().items()):
            runs = self._reserve(project_id, self._queue(project_id))
            yield ProjectQueue(project_id, due_us, runs)

    def _first_due_us(self) -> dict[int, int]:
        """Return when the first run was due, for each project that has due runs."""
        first_runs: list[Any] = self._sql.execute(_FIRST_DUE, (self._now_us,)).fetchall()
        if len(first_runs) < waiting.FEW_DUE:
            return dict(reversed(first_runs))  # reversed, so that a project's first run wins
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
        of_project: dict[int, list[_Queued]] = {}
        for run in self._read_runs(*named(_BY_KEYS, now=self._now_us, keys=keys_json)):
            of_project.setdefault(run.project_id, []).append(run)
        for project_id, runs in of_project.items():
            yield ProjectQueue(project_id, runs[0].due_us, self._reserve(project_id, runs))

    def _queue(self, project_id: int) -> Iterator[_Queued]:
        """Yield the first part of a project's queue, and then the part whose turn it is."""
        end = yield from self._part(project_id, _BEGIN)
        if end is not None:
            previous_end = self._positions.get(project_id, end)
            end = yield from self._part(project_id, max(end, previous_end))
        if end is not None:
            self._positions[project_id] = end
        else:
            self._positions.pop(project_id, None)

    def _part(self, project_id: int, after: Position) -> Generator[_Queued, None, Position | None]:
        """Yield runs page by page. Return where the part ended; None = there are no more."""
        left_out: list[int] = []
        for _ in range(0, SCAN_MAX, PAGE):
            queries, lanes = self._open_lanes(project_id)
            after_due, after_slot, after_job, after_trigger = after
            parameters = {
                "now": self._now_us,
                "project": project_id,
                "after_due": after_due,
                "after_slot": after_slot,
                "after_job": after_job,
                "after_trigger": after_trigger,
                # Without some jobs, it takes more runs to fill a page.
                "scanned": SCAN_MAX if left_out else PAGE,
                "left_out": rows.json_list(left_out),
                "page": PAGE,
            }
            page = self._read_runs(*_query(queries.page, lanes, parameters))
            yield from page
            if len(page) < PAGE:
                if not left_out:
                    return None
                # The page is short because the queue has ended, or because the scan has.
                query = _query(queries.last_scanned, lanes, parameters)
                end: Position | None = execute(self._sql, *query).fetchone()
                return end
            last = page[-1]
            after = (last.due_us, last.slot_us, last.job_id, last.trigger_id)
            left_out = [job_id for job_id, times in self._skips.items() if times >= SKIPS_MAX]
        return after

    def _open_lanes(self, project_id: int) -> tuple[_QueueQueries, Collection[int]]:
        """Return the queries that leave out the lanes known to be full, and their ``_LANES``."""
        full = {lane.number for lane in self._full_lanes if lane.project_id == project_id}
        if self._room.is_full(project_id):
            # Alerts have their own capacity.
            return _ONLY_LANES, [_NO_LANE if ALERTS in full else ALERTS]
        if not full:
            return _ALL_LANES, []
        # One full lane was in the way. Add the others now, or each of them would cost a page.
        full |= {lane.number for lane in self._room.full_lanes(project_id)} - {ANY_LANE}
        return _OTHER_LANES, sorted(full)

    def _reserve(self, project_id: int, runs: Iterable[_Queued]) -> Iterator[Key]:
        """Yield the runs that can start, and reserve capacity for them."""
        for run in runs:
            job_id = run.job_id
            lane = Lane(project_id, bool(run.needs_worker), run.lane_number)
            # A full lane stays full, because the room only shrinks during a call.
            if lane in self._full_lanes or self._room.waits_for(lane):
                if run.lane_number != ANY_LANE:
                    self._full_lanes.add(lane)
                continue
            if self._is_blocked(run):
                self._skips[job_id] += 1
                continue
            if not run.job_serves:
                continue  # this doesn't count as a skip: other runs of the job may ignore the stop
            if run.has_shared_limits and not self._limits.take(job_id):
                self._skips[job_id] += 1
                continue
            self._room.take(lane)
            if job_id in self._free_by_job:
                self._free_by_job[job_id] -= 1
            yield run.slot_us, job_id, run.trigger_id

    def _is_blocked(self, run: _Queued) -> bool:
        """Return whether the run's job is held, quarantined or full, or can't run on this node."""
        if not run.may_take or run.job_id in self._without_jobs:
            return True
        if run.run_on and self._labels is not None and run.run_on not in self._labels:
            return True
        return run.max_active is not None and self._free_by_job[run.job_id] <= 0

    def _read_runs(self, query: str, *values: Any) -> list[_Queued]:
        """Return the runs of a query, and read the free capacity of their jobs and limits."""
        runs = list(starmap(_Queued, execute(self._sql, query, *values).fetchall()))
        self._limits.load({run.job_id for run in runs if run.has_shared_limits})
        max_active = {
            run.job_id: run.max_active
            for run in runs
            if run.max_active is not None and run.job_id not in self._free_by_job
        }
        if max_active:
            job_ids = rows.json_list(max_active)
            counts: list[Any] = self._sql.execute(_COUNT_ACTIVE, (job_ids,)).fetchall()
            for job_id, active in counts:
                self._free_by_job[job_id] = max_active[job_id] - active
        return runs


def _query(statement: str, lanes: Collection[int], parameters: dict[str, Any]) -> tuple[Any, ...]:
    """Return the arguments for ``execute``."""
    query, *values = named(statement, **parameters)
    # The lanes go in last, because `named` remembers each statement that it is given.
    return query.replace(_LANES, rows.id_list(lanes)), *values
