"""Shares the capacity of a node between projects, and between destinations. Pure.

A line has the runs that wait for the same thing, such as one destination or one function. A lane is
a project's part of a line. Its runs need a worker (commands, scripts, functions) or only a
connection (callbacks and messages, which wait for a response).
"""

from __future__ import annotations

import re
import zlib
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Literal, TypeVar

from everbell.domain.job import Action, Definition
from everbell.domain.jobs.kinds import kind_of, kinds_in

T = TypeVar("T")
Lane = tuple[int, bool, int]
"""Project id, whether the run needs a worker, and its line."""
Refusal = Literal["", "worker", "project_limit"]

SHARE = 9
"""A project, or a destination, may have up to this many times the capacity left for others."""
NO_LINE, ALERTS = 0, 1
"""The lines of jobs that an earlier release has stored, and of messages to people."""
LINES = 16_384
"""How many other lines there are. A search of a long queue costs one lookup for each."""
ALERT_PLACES = 100
"""Messages to people that a node sends at once, besides all its other runs."""
_ORIGIN = re.compile(r"[^/]*(?://[^/?#]*)?")


def line_of(definition: Definition) -> int:
    """Return the line in which the runs of a job wait. The number is stored, so keep it stable."""
    if kind_of(definition.action).sends_messages and not needs_worker(definition):
        return ALERTS
    check = "" if definition.check is None else _target(definition.check)
    name = f"{_target(definition.action)} {check}".encode(errors="replace")
    # Even lines need a connection and odd ones a worker, so that no line has both kinds of run.
    return 2 + zlib.crc32(name) % LINES * 2 + needs_worker(definition)


def _target(action: Action) -> str:
    field = kind_of(action).target
    origin = _ORIGIN.match(getattr(action, field)) if field else None
    return origin[0].lower() if origin else ""


def lane_of(project_id: int, definition: Definition) -> Lane:
    """Return the lane of a job's runs."""
    return project_id, needs_worker(definition), line_of(definition)


def needs_worker(definition: Definition) -> bool:
    """Return whether a run of the job needs a process or a thread."""
    return any(kind.needs_worker for kind in kinds_in(definition))


class Capacity:
    """How many runs a node can execute at once, and how many each lane has.

    One project alone may use everything. If the server has several projects (``is_contested``), a
    project gets more only while it has fewer than ``SHARE`` times as many runs as there is free
    capacity. So it gets nine tenths at most, and a project without runs can always start some, even
    if others have endless runs. ``project_most``: maximum simultaneous runs of one project, 0 = no
    other limit. The same rule divides a project's connections between its destinations. Messages to
    people have places of their own, because they report what fills the others.

    ``without_jobs``: ids of jobs that the node can't run at all.
    """

    __slots__ = (
        "_alerts", "_lane_most", "_of_lane", "_taken", "free", "is_contested", "project_most",
        "size", "without_jobs",
    )  # fmt: skip

    def __init__(
        self,
        workers: int,
        connections: int,
        project_most: int = 0,
        is_contested: Callable[[], bool] = lambda: False,
    ) -> None:
        self.size = (connections, workers)
        self.free = [connections, workers]
        self.project_most = project_most
        self.is_contested = is_contested
        self.without_jobs: frozenset[int] = frozenset()
        self._taken: dict[tuple[int, bool], int] = {}
        self._of_lane: dict[Lane, int] = {}
        self._lane_most: dict[Lane, int] = {}
        self._alerts = 0

    def refusal(self, lane: Lane, ahead: int = 0) -> Refusal:
        """Return why a run of the lane can't start after ``ahead`` others; empty = it can."""
        project_id, is_worker, line = lane
        own = self._of_lane.get(lane, 0) + ahead
        if lane in self._lane_most and own >= self._lane_most[lane]:
            return "worker"
        if line == ALERTS:
            free = ALERT_PLACES - self._alerts - ahead
            return "worker" if free <= 0 or 0 < own >= SHARE * (free - 1) else ""
        if self.project_most and self.taken(project_id) + ahead >= self.project_most:
            return "project_limit"
        if own and line and not is_worker:
            ahead += 1 + own // SHARE  # what the destination leaves to the others of its project
        taken = self._taken.get((project_id, is_worker), 0) + ahead
        free = self.free[is_worker] - ahead
        if free <= 0 or (0 < taken >= SHARE * (free - 1) and self.is_contested()):
            return "worker"
        return ""

    def fitting(self, lane: Lane, count: int) -> int:
        """Return how many of ``count`` runs of a lane can start."""
        return bisect_left(range(count), True, key=lambda ahead: bool(self.refusal(lane, ahead)))

    def is_full(self, project_id: int) -> bool:
        """Return whether no run of a project can start, except messages to people."""
        return all(self.refusal((project_id, is_worker, NO_LINE)) for is_worker in (False, True))

    def take(self, lane: Lane, count: int = 1) -> None:
        """Reserve capacity for runs that start."""
        if own := self._of_lane.pop(lane, 0) + count:
            self._of_lane[lane] = own
        if lane[2] == ALERTS:
            self._alerts += count
            return
        self.free[lane[1]] -= count
        of_project = lane[0], lane[1]
        if taken := self._taken.pop(of_project, 0) + count:
            self._taken[of_project] = taken

    def give_back(self, lane: Lane) -> None:
        """Release the capacity of a run that ended."""
        self.take(lane, -1)

    def ration(self, lane: Lane, count: int) -> None:
        """Let a lane have at most ``count`` more runs."""
        most = self._of_lane.get(lane, 0) + count
        self._lane_most[lane] = min(most, self._lane_most.get(lane, most))

    def taken(self, project_id: int) -> int:
        """Return how many active runs a project has."""
        return self._taken.get((project_id, True), 0) + self._taken.get((project_id, False), 0)

    def copy(self, more: tuple[int, int] = (0, 0)) -> Capacity:
        """Return a copy with ``more`` connections and workers."""
        copied = Capacity(self.size[1], self.size[0], self.project_most, self.is_contested)
        copied.free = [free + extra for free, extra in zip(self.free, more, strict=True)]
        copied._taken, copied._of_lane = dict(self._taken), dict(self._of_lane)
        copied._lane_most, copied._alerts = dict(self._lane_most), self._alerts
        copied.without_jobs = self.without_jobs
        return copied

    def without(self, job_ids: Iterable[int]) -> Capacity:
        """Return a copy that has no room for runs of these jobs."""
        copied = self.copy()
        copied.without_jobs = frozenset(job_ids)
        return copied


def take_turns(lines: Iterable[tuple[int, int, Iterator[T]]], room: Capacity) -> Iterator[T]:
    """Return one item of each project in turn, until all lines have ended.

    A line is a project, when it began to wait, and its items. The projects with the fewest
    runs start, and among these the one that has waited longest.
    """
    waiting = deque(sorted(lines, key=lambda line: (room.taken(line[0]), line[1], line[0])))
    while waiting:
        line = waiting.popleft()
        for item in line[2]:
            yield item
            waiting.append(line)
            break
