"""Selects queued runs that can start: projects take turns, and jobs and limits must not be full."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection, Generator, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any

import apsw

from everbell.domain.projects.sharing import ALERTS, NO_LINE, Capacity, take_turns
from everbell.domain.run import RunKey
from everbell.stores import rows, waiting
from everbell.stores.sqlite import limits

Line = tuple[int, int, Iterator[tuple[int, int, str]]]
Position = tuple[int, int, int, str]
"""The position of a queued run in its project's queue: due, slot, job, trigger."""

_ORDER = "due_us, slot_us, job_id, trigger_id"
_ROWS = (
    f"SELECT {_ORDER}, runs.project_id, needs_worker, {rows.MAX_ACTIVE}, limited,"
    f" {rows.MAY_START} AND quarantined = '', run_on,"
    f" {rows.IGNORES_STOP} OR (enabled = 1 AND parked = ''), jobs.line FROM ({{}})"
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
        self._full_lines: dict[int, set[int]] = {}

    def startable(self, limit: int, keys: Sequence[RunKey] | None) -> list[tuple[int, int, str]]:
        """Return the keys of queued runs that can start, in the order of their turns."""
        lines = self._all() if keys is None else self._by_keys(keys)
        return list(islice(take_turns(lines, self._room), limit))

    def _all(self) -> Iterator[Line]:
        found = self._sql.execute(_NEXT_PROJECT, (0,)).fetchone()
        while found is not None:
            project_id, due_us = found
            yield project_id, due_us, self._line(project_id, self._queue(project_id))
            found = self._sql.execute(_NEXT_PROJECT, (project_id,)).fetchone()

    def _by_keys(self, keys: Iterable[RunKey]) -> Iterator[Line]:
        wanted = rows.json_list((it.slot_us, it.job_id, it.trigger_id) for it in keys)
        of_project: dict[int, list[Any]] = {}
        found: list[Any] = self._sql.execute(_WANTED, (self._now_us, wanted)).fetchall()
        self._load_capacity(found)
        for row in found:
            of_project.setdefault(row[4], []).append(row)
        for project_id, line in of_project.items():
            yield project_id, line[0][0], self._line(project_id, line)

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
            full, queue = rows.json_list(often), self._open_lines(project_id)
            page: list[Any] = self._sql.execute(_PAGE.format(queue), (*at, full, PAGE)).fetchall()
            self._load_capacity(page)
            yield from page
            if len(page) < PAGE:
                last = f"{queue} LIMIT 1 OFFSET ?7 - 1"
                return self._sql.execute(last, at).fetchone() if often else None
            after = page[-1][:4]
            often = [job_id for job_id, times in self._skips.items() if times >= SKIPS_MAX]
        return after

    def _open_lines(self, project_id: int) -> str:
        """Return the query for a project's queue, without the lines that are known to be full."""
        full = self._full_lines.get(project_id, set())
        if self._room.is_full(project_id):
            lines = "-1" if ALERTS in full else str(ALERTS)
        elif full:
            numbers = ", ".join(f"{line:d}" for line in sorted(full))
            lines = f"{waiting.lines_of('?2')} AND number NOT IN ({numbers})"
        else:
            return _QUEUE.format("runs_queued_of", "")
        return _QUEUE.format("runs_in_line", f" AND line IN ({lines})")

    def _line(self, project_id: int, found: Iterable[Any]) -> Iterator[tuple[int, int, str]]:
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
            line,
        ) in found:
            lane = (project_id, bool(needs_worker), line)
            if self._room.refusal(lane):
                if line != NO_LINE:
                    self._full_lines.setdefault(project_id, set()).add(line)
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
