"""Selects queued runs that can start: projects take turns, and jobs and limits must not be full."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection, Generator, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any

import apsw

from everbell.domain.projects.sharing import Capacity, ProjectQueue, take_turns
from everbell.domain.run import RunKey
from everbell.domain.runs.lanes import ALERTS, ANY_LANE, Lane
from everbell.stores import conditions, rows, waiting
from everbell.stores.sqlite import limits

Key = tuple[int, int, str]
Position = tuple[int, int, int, str]
"""The position of a queued run in its project's queue: due, slot, job, trigger."""

_ORDER = "due_us, slot_us, job_id, trigger_id"
_ROWS = (
    f"SELECT {_ORDER}, runs.project_id, needs_worker, {conditions.MAX_ACTIVE}, limited,"
    f" {conditions.MAY_TAKE} AND quarantined = '', run_on,"
    f" {conditions.IGNORES_STOP} OR (enabled = 1 AND parked = ''), {waiting.LANE.format('jobs')}"
    " FROM ({})"
    " CROSS JOIN runs ON slot_us = slot AND job_id = job AND trigger_id = what"
    f" CROSS JOIN jobs ON id = job_id WHERE state = 'queued' AND due_us <= ?1 ORDER BY {_ORDER}"
)
_PAGE = _ROWS.format(
    "SELECT slot_us AS slot, job_id AS job, trigger_id AS what FROM ({} LIMIT ?7)"
    f" WHERE job_id NOT IN (SELECT value FROM json_each(?8)) ORDER BY {_ORDER} LIMIT ?9"
)
# This query only reads an index, so runs of full jobs cost little.
_QUEUE = (
    f"SELECT {_ORDER} FROM runs INDEXED BY {{}} WHERE state = 'queued' AND project_id = ?2{{}}"
    f" AND due_us <= ?1 AND ({_ORDER}) > (?3, ?4, ?5, ?6) ORDER BY {_ORDER}"
)
_WANTED = _ROWS.format(
    "SELECT DISTINCT value ->> 0 AS slot, value ->> 1 AS job, value ->> 2 AS what"
    " FROM json_each(?2)"
)
_FIRST_DUE = (
    "SELECT project_id, due_us FROM runs INDEXED BY runs_queued"
    f" WHERE state = 'queued' AND due_us <= ? ORDER BY due_us LIMIT {waiting.FEW_DUE}"
)
_NEXT_PROJECT = (
    "SELECT project_id, due_us FROM runs WHERE state = 'queued' AND project_id > ?"
    " ORDER BY project_id, due_us LIMIT 1"
)
_ACTIVE = (
    "SELECT value, (SELECT count(*) FROM runs WHERE job_id = value"
    f" AND state IN {rows.ACTIVE_STATES}) + {waiting.OF_JOB.format('value')} FROM json_each(?)"
)
_BEGIN: Position = (-rows.MAX_ID, 0, 0, "")
PAGE = 256
SCAN_MAX = 5000
"""Maximum runs of a project that one call considers, because there may be a million."""
SKIPS_MAX = 16
"""After this many runs of a job were passed over, later pages leave the job out."""


class RunSelector:
    """Selects runs within the capacity of jobs, shared limits and the node; use one per call.

    ``parts``: the read position in each project's queue that is too long for one call.
    """

    def __init__(
        self,
        sql: apsw.Cursor,
        now_us: int,
        room: Capacity | None,
        parts: dict[int, Position],
        labels: Collection[str] | None,
    ) -> None:
        self._sql = sql.connection.cursor()
        self._now_us = now_us
        self._room = Capacity(sys.maxsize, sys.maxsize) if room is None else room.copy()
        self._parts = parts
        self._labels = labels
        self._left: dict[int, int] = {}
        self._without = frozenset(self._room.without_jobs)
        self._limits = limits.SharedLimits(sql)
        self._skips: Counter[int] = Counter()
        self._full_lanes: set[Lane] = set()

    def startable(self, limit: int, keys: Sequence[RunKey] | None) -> list[Key]:
        """Return the keys of queued runs that can start, in the order of their turns."""
        queues = self._all() if keys is None else self._by_keys(keys)
        return list(islice(take_turns(queues, self._room), limit))

    def _all(self) -> Iterator[ProjectQueue[Key]]:
        for project_id, due_us in sorted(self._first_due_us().items()):
            runs = self._taking(project_id, self._queue(project_id))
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
        wanted = rows.json_list((key.slot_us, key.job_id, key.trigger_id) for key in keys)
        of_project: dict[int, list[Any]] = {}
        queued_rows: list[Any] = self._sql.execute(_WANTED, (self._now_us, wanted)).fetchall()
        self._load_capacity(queued_rows)
        for row in queued_rows:
            of_project.setdefault(row[4], []).append(row)
        for project_id, queued in of_project.items():
            yield ProjectQueue(project_id, queued[0][0], self._taking(project_id, queued))

    def _queue(self, project_id: int) -> Iterator[Any]:
        """Return due runs of a project, oldest first; of long queues, another part at each call."""
        end = yield from self._part(project_id, _BEGIN)
        if end is not None:
            end = yield from self._part(project_id, max(end, self._parts.get(project_id, end)))
        if end is not None:
            self._parts[project_id] = end
        else:
            self._parts.pop(project_id, None)

    def _part(self, project_id: int, after: Position) -> Generator[Any, None, Position | None]:
        """Yield runs page by page. Return where the part ended; None = there are no more."""
        often: list[int] = []
        for _ in range(0, SCAN_MAX, PAGE):
            at = (self._now_us, project_id, *after, SCAN_MAX if often else PAGE)
            full = rows.json_list(often)
            queue = self._open_lanes(project_id)
            page: list[Any] = self._sql.execute(_PAGE.format(queue), (*at, full, PAGE)).fetchall()
            self._load_capacity(page)
            yield from page
            if len(page) < PAGE:
                last = f"{queue} LIMIT 1 OFFSET ?7 - 1"
                return self._sql.execute(last, at).fetchone() if often else None
            after = page[-1][:4]
            often = [job_id for job_id, times in self._skips.items() if times >= SKIPS_MAX]
        return after

    def _open_lanes(self, project_id: int) -> str:
        """Return the query for a project's queue, without the lanes that are known to be full."""
        full = {lane.number for lane in self._full_lanes if lane.project_id == project_id}
        if self._room.is_full(project_id):
            lanes = "-1" if ALERTS in full else str(ALERTS)
        elif full:
            # One full lane was in the way. Otherwise, each of the others would cost a page.
            full |= {lane.number for lane in self._room.full_lanes(project_id)} - {ANY_LANE}
            numbers = ", ".join(f"{number:d}" for number in sorted(full))
            lanes = f"{waiting.lanes_of('?2')} AND number NOT IN ({numbers})"
        else:
            return _QUEUE.format("runs_queued_of", "")
        return _QUEUE.format("runs_in_lane", f" AND {waiting.LANE.format('runs')} IN ({lanes})")

    def _taking(self, project_id: int, found: Iterable[Any]) -> Iterator[Key]:
        """Yield the runs that can start, and reserve capacity for them."""
        for (
            _,
            slot_us,
            job_id,
            trigger_id,
            _,
            needs_worker,
            most,
            limited,
            is_open,
            run_on,
            serves,
            lane_number,
        ) in found:
            lane = Lane(project_id, bool(needs_worker), lane_number)
            if lane in self._full_lanes or self._room.waits_for(lane):  # room only shrinks
                if lane_number != ANY_LANE:
                    self._full_lanes.add(lane)
            elif (
                not is_open
                or (run_on and self._labels is not None and run_on not in self._labels)
                or job_id in self._without
                or (most is not None and self._left[job_id] <= 0)
                or (serves and limited and not self._limits.take(job_id))
            ):
                self._skips[job_id] += 1
            elif serves:
                self._room.take(lane)
                if job_id in self._left:
                    self._left[job_id] -= 1
                yield slot_us, job_id, trigger_id

    def _load_capacity(self, found: Sequence[Any]) -> None:
        """Read how many more runs of these jobs may start, for jobs with a limit."""
        self._limits.load({row[2] for row in found if row[7]})
        most = {row[2]: row[6] for row in found if row[6] is not None and row[2] not in self._left}
        if most:
            active: list[Any] = self._sql.execute(_ACTIVE, (rows.json_list(most),)).fetchall()
            self._left |= most
            for job_id, count in active:
                self._left[job_id] -= count
