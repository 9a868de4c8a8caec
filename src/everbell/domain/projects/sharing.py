"""Shares the capacity of a node between projects. Pure.

A lane is a project together with what its runs need: a worker (commands, scripts, functions) or
only a connection (callbacks and messages, which wait for a response).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Literal, TypeVar

from everbell.domain.job import (
    Definition,
)
from everbell.domain.jobs.kinds import kinds_in

T = TypeVar("T")
Lane = tuple[int, bool]
"""Project id, and whether the run needs a worker."""

SHARE = 9
"""A project may have up to this many times the capacity that is left for others."""


def needs_worker(definition: Definition) -> bool:
    """Return whether a run of the job needs a process or a thread."""
    return any(kind.needs_worker for kind in kinds_in(definition))


class Capacity:
    """How many runs a node can execute at once, and how many each lane has.

    One project alone may use everything. If the server has several projects (``is_contested``), a
    project gets more only while it has fewer than ``SHARE`` times as many runs as there is free
    capacity. So it gets nine tenths at most, and a project without runs can always start some, even
    if others have endless runs. ``project_most``: maximum simultaneous runs of one project, 0 = no
    other limit. ``without_jobs``: ids of jobs that the node can't run at all.
    """

    __slots__ = ("_taken", "free", "is_contested", "project_most", "size", "without_jobs")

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
        self._taken: dict[Lane, int] = {}

    def refusal(self, lane: Lane) -> Literal["", "worker", "project_limit"]:
        """Return why a run of the lane can't start now; empty = it can."""
        taken = self._taken.get(lane, 0)
        if self.project_most:
            other = self._taken.get((lane[0], not lane[1]), 0)
            if taken + other >= self.project_most:
                return "project_limit"
        free = self.free[lane[1]]
        if free <= 0 or (0 < taken >= SHARE * (free - 1) and self.is_contested()):
            return "worker"
        return ""

    def take(self, lane: Lane, count: int = 1) -> None:
        """Reserve capacity for runs that start."""
        self.free[lane[1]] -= count
        self._taken[lane] = self._taken.get(lane, 0) + count

    def give_back(self, lane: Lane) -> None:
        """Release the capacity of a run that ended."""
        self.free[lane[1]] += 1
        left = self._taken[lane] - 1
        if left:
            self._taken[lane] = left
        else:
            del self._taken[lane]

    def taken(self, project_id: int) -> int:
        """Return how many active runs a project has."""
        return self._taken.get((project_id, True), 0) + self._taken.get((project_id, False), 0)

    def copy(self, more: tuple[int, int] = (0, 0)) -> Capacity:
        """Return a copy with ``more`` connections and workers."""
        copied = Capacity(self.size[1], self.size[0], self.project_most, self.is_contested)
        copied.free = [free + extra for free, extra in zip(self.free, more, strict=True)]
        copied._taken = dict(self._taken)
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
