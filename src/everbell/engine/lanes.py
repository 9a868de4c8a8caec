"""The order in which due runs start on a node, and how many more runs each lane can use."""

from __future__ import annotations

import asyncio
from bisect import insort
from collections import OrderedDict, deque
from collections.abc import Callable, Container
from itertools import takewhile
from operator import attrgetter
from typing import Literal

from everbell.domain.projects.sharing import Capacity, Lane, Refusal
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.waiting import NotStarted, Obstacle

STUCK_US = 1_000_000
LONG_US = 5_000_000
WORKERS_PER_PREFETCH = 4
"""One more run is claimed for every four workers, so that a free worker doesn't have to wait."""
RATION = 50
"""How many runs may wait on the node behind a gate."""
ASK_AGAIN_S = 0.5
"""How long a gate waits for the end of a run, before it lets a run try anyway."""
GATE_S = 2.0
"""A gate that has been open for this long is removed."""
_FIRST_DUE = attrgetter("run.due_us", "run.key")

Phase = Literal["waiting", "ready", "running", "ending", "returning", "gone"]
"""``waiting`` until it is due; ``ready`` until a worker is free; ``running``; ``ending`` until its
result is stored; ``returning`` until it is back in the database's queue; ``gone`` from the table.
"""


class LocalRun:
    """A claimed run on this node, since ``added_us`` (monotonic). It gets a ``lane`` when ready.

    ``is_checked``: its check has found work. ``output_offset``: how much output is stored.
    """

    __slots__ = ("added_us", "is_checked", "lane", "output_offset", "phase", "run")

    def __init__(self, run: Run, added_us: int) -> None:
        self.run = run
        self.added_us = added_us
        self.phase: Phase = "waiting"
        self.lane: Lane
        self.is_checked = False
        self.output_offset = 0


class Gate:
    """Holds back a lane whose executor had no room, such as at the rate limit of a destination.

    Only the executor knows its room, so an open gate lets ``tries`` runs start, and two more for
    each that the executor accepts. That finds the limit again with few refusals.
    """

    __slots__ = ("is_open", "obstacle", "runs", "timer", "tries", "wait_s")

    def __init__(self, refusal: NotStarted, timer: asyncio.TimerHandle) -> None:
        self.obstacle, self.wait_s, self.runs = refusal.obstacle, refusal.wait_s, refusal.runs
        self.timer = timer
        self.is_open = False
        self.tries = 0


class WorkerQueue:
    """The order in which due runs get a worker: lanes take turns, and each starts its oldest run.

    ``crowded``: lanes without free workers for so long that their runs went back to the database.
    ``on_open`` is called when a gate lets more runs start.
    """

    def __init__(self, capacity: Capacity, on_open: Callable[[], None] = lambda: None) -> None:
        self.capacity = capacity
        self._on_open = on_open
        self.gates: dict[Lane, Gate] = {}
        self.crowded: set[Lane] = set()
        # May contain runs that were dropped since; they are ignored.
        self._lanes: OrderedDict[Lane, deque[LocalRun]] = OrderedDict()
        # The first run of each lane, and since when it has been the first.
        self._lane_heads: dict[Lane, tuple[LocalRun, int]] = {}

    def add(self, local: LocalRun) -> None:
        """Queue a run in its lane."""
        line = self._lanes.get(local.lane)
        if line is None:
            self._lanes[local.lane] = deque((local,))
        elif local.lane in self.gates:  # a run that was refused keeps its turn
            insort(line, local, key=_FIRST_DUE)
        else:
            line.append(local)

    def close(self, lane: Lane, refusal: NotStarted) -> None:
        """Start no run of a lane until its executor may have room again."""
        if lane in self.gates:
            self.gates[lane].timer.cancel()
        wait_s = max(refusal.wait_s or ASK_AGAIN_S, 0.001)  # timers count whole milliseconds
        timer = asyncio.get_running_loop().call_later(wait_s, self._open, lane)
        self.gates[lane] = Gate(refusal, timer)

    def _open(self, lane: Lane) -> None:
        gate = self.gates[lane]
        gate.timer.cancel()
        gate.timer = asyncio.get_running_loop().call_later(GATE_S, self._remove_gate, lane)
        gate.is_open, gate.tries = True, gate.runs
        self._on_open()

    def _remove_gate(self, lane: Lane) -> None:
        del self.gates[lane]
        if not self.waiting(lane):
            self._lanes.pop(lane, None)
        self._on_open()

    def on_accepted(self, lane: Lane) -> None:
        """Note that the executor has room for a run of a lane that has a gate."""
        if (gate := self.gates[lane]).is_open:
            gate.tries += 2
            if lane in self._lanes:  # other projects may wait for the same destination
                self._lanes.move_to_end(lane)
            self._on_open()

    def on_ended(self, lane: Lane) -> None:
        """Note that an attempt has ended."""
        for other, gate in self.gates.items():
            if gate.is_open:
                gate.tries += other == lane and not gate.tries  # it may have had nothing to do
            elif gate.wait_s is None and other[1] == lane[1]:
                self._open(other)

    def waiting_for(self, obstacle: Obstacle) -> int:
        """Return how many runs wait on this node for one kind of limit."""
        gates = self.gates.items()
        return sum(self.waiting(lane) for lane, gate in gates if gate.obstacle == obstacle)

    def waiting(self, lane: Lane) -> int:
        """Return how many runs of a lane wait on this node."""
        return len(self._lanes.get(lane, ()))

    def clear(self) -> None:
        """Forget all runs."""
        self.crowded.clear()
        self._lanes.clear()
        self._lane_heads.clear()

    def forget_dropped(self) -> None:
        """Remove runs that are no longer ready, so that they don't count."""
        for lane, line in list(self._lanes.items()):
            left = deque(local for local in line if local.phase == "ready")
            if left:
                self._lanes[lane] = left
            else:
                del self._lanes[lane]

    def start_next(self, running: Container[RunKey]) -> LocalRun | None:
        """Remove the next run for which there is capacity, and reserve that capacity.

        A run whose earlier attempt is still in ``running`` waits for its end.
        """
        for lane, line in self._lanes.items():
            gate = self.gates.get(lane)
            if (gate is not None and not gate.tries) or self.capacity.refusal(lane):
                continue
            local = _first(line, running)
            if local is None:
                continue
            if gate is not None:
                gate.tries -= 1
            elif not line:
                del self._lanes[lane]
            elif len(self._lanes) > 1:
                self._lanes.move_to_end(lane)
            self.capacity.take(lane)
            return local
        return None

    def room(self, queue_space: int = 1 << 30) -> Capacity:
        """Return the capacity for runs that would start soon: what is free, and a little more.

        Only that addition needs ``queue_space``: a run that starts at once is never in the queue.
        """
        full = {needs_worker for _, needs_worker, _ in self.crowded}
        connections, workers = (
            0 if kind in full else max(min(size // WORKERS_PER_PREFETCH, queue_space // 2), 0)
            for kind, size in zip((False, True), self.capacity.size, strict=True)
        )
        left = self.capacity.copy((connections, workers))
        for lane, gate in self.gates.items():
            is_near = gate.is_open or (gate.wait_s or 0) * 1e6 < STUCK_US
            wanted = max(RATION, 2 * max(gate.runs, gate.tries)) if is_near else 0
            left.ration(lane, min(wanted, max(queue_space, gate.tries)) - self.waiting(lane))
        # Runs that wait at a gate, or beyond their lane's share, leave the places to other lanes.
        for lane, line in self._lanes.items():
            if lane not in self.gates:
                left.take(lane, left.fitting(lane, len(line)))
        return left

    def late(self, now_us: int) -> list[LocalRun]:
        """Return the runs that another node should start, and mark their lanes as ``crowded``.

        These are all runs of lanes in which nothing has started for ``STUCK_US``, and runs that
        have waited for ``LONG_US`` although others of their lane start. Call this regularly.
        A run whose check is done stays: the check might use up the rate limit each time.
        """

        def is_long(local: LocalRun) -> bool:
            return max(local.run.due_us, local.run.claimed_us or 0) <= now_us - LONG_US

        found: list[LocalRun] = []
        firsts: dict[Lane, tuple[LocalRun, int]] = {}
        for lane, line in self._lanes.items():
            if not line:
                continue
            first, since_us = self._lane_heads.get(lane, (None, now_us))
            if first is not line[0]:
                since_us = now_us
            firsts[lane] = (line[0], since_us)
            late = list(line if now_us - since_us >= STUCK_US else takewhile(is_long, line))
            if late:
                self.crowded.add(lane)
                found += (local for local in late if not local.is_checked)
        self._lane_heads = firsts
        return found

    def refusal(self, lane: Lane) -> Refusal:
        """Return why runs of a lane are left to other nodes; "" = they aren't."""
        return (self.capacity.refusal(lane) or "worker") if lane in self.crowded else ""

    def clear_crowded(self, room: Capacity, served: set[Lane]) -> None:
        """Note that the database had no more runs for this ``room`` than those of ``served``."""
        self.crowded -= {lane for lane in self.crowded - served if not room.refusal(lane)}


def _first(line: deque[LocalRun], running: Container[RunKey]) -> LocalRun | None:
    """Remove and return the first run of a lane that can start."""
    at = 0
    while at < len(line):
        local = line[at]
        if local.phase != "ready":
            del line[at]
        elif local.run.key in running:
            at += 1
        else:
            del line[at]
            return local
    return None
