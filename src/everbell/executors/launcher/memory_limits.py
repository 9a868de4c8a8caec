"""Finds the runs whose processes together hold more memory than their job allows.

This runs in the loop of the launcher, the process that starts programs and passes on their output.
So a check proceeds in small steps, and is followed by a rest. A run is killed because of the
result, so every doubt counts in the run's favor.
"""

import time
from collections.abc import Generator, Iterable

from everbell.executors.launcher import memory
from everbell.executors.launcher.members import Sessions
from everbell.executors.launcher.messages import now_s

SHORTEST_S = 0.1
LONGEST_S = 1.0
GROWTH_PER_S = 1024 * memory.MIB
"""The next check is due when a run that grows this fast would reach its limit, within the bounds
``SHORTEST_S`` and ``LONGEST_S``."""
REST = 10
"""After a check, its run has none for this many times the CPU time that it cost. With many
runs, the rest is longer, up to ``LONGEST_S``, so that all checks together take that small share."""

Check = Generator[None, None, int]
"""Yields before each slow read, and returns how many bytes a run surely holds."""


class _Watch:
    """The checks of one run."""

    def __init__(self, processes: Sessions, launch_id: int, max_bytes: int) -> None:
        self._processes = processes
        self._launch_id = launch_id
        self._max_bytes = max_bytes
        self._check: Check | None = None  # the check in progress
        self._cost_s = 0.0  # the CPU time of that check so far
        self._held: dict[int, int] = {}  # `held_bytes` by process id, when the latest check began
        self.next_s = now_s() + SHORTEST_S

    def step(self, watch_count: int) -> int:
        """Read a little. Return the bytes that the run holds if they exceed its limit, or 0."""
        if self._check is None:
            self._check = self._measure()
            self._cost_s = 0.0
        before_s = time.process_time()
        used_bytes = None
        try:
            next(self._check)
        except StopIteration as end:
            used_bytes = int(end.value)
        self._cost_s += time.process_time() - before_s
        self.next_s = now_s()
        if used_bytes is None:
            return 0

        self._check = None
        free_bytes = self._max_bytes - sum(self._held.values())
        pause_s = min(max(free_bytes / GROWTH_PER_S, SHORTEST_S), LONGEST_S)
        rest_s = REST * self._cost_s
        shared_rest_s = min(watch_count * rest_s, LONGEST_S)
        self.next_s += max(pause_s, rest_s, shared_rest_s)
        return used_bytes if used_bytes > self._max_bytes else 0

    def _measure(self) -> Check:
        members = self._processes.members(self._launch_id)
        statuses = self._statuses(member.pid for member in members)
        self._held = {pid: memory.held_bytes(status) for pid, status in statuses.items()}
        largest = max(map(memory.anonymous_bytes, statuses.values()), default=0)
        if largest > self._max_bytes or sum(self._held.values()) <= self._max_bytes:
            return largest
        pids = [member.pid for member in members if not member.may_be_vfork]
        return (yield from self._add_shares(pids))

    def _add_shares(self, pids: list[int]) -> Check:
        """Return the memory of these processes, in which each shared page counts once."""
        rollups = {}
        for pid in pids:
            if 0 < self._held[pid] <= memory.SHARED_MAX:
                yield
                rollups[pid] = self._processes.read(f"/proc/{pid}/smaps_rollup")

        # If a process has ended meanwhile, the shares that we read later include its share. So no
        # process counts for more than it still holds.
        shares = 0
        unshared = 0
        largest_unknown = 0
        for pid, status in self._statuses(pids).items():
            rollup = rollups.get(pid, b"")
            if share := min(memory.share_bytes(rollup), memory.held_bytes(status)):
                shares += share
                unshared += min(share, memory.size_of(rollup, b"\nPrivate_Dirty:"))
            else:
                largest_unknown = max(largest_unknown, memory.held_bytes(status))
        # A process that is hidden or too large may share its pages with any other process.
        return max(shares, largest_unknown + unshared)

    def _statuses(self, pids: Iterable[int]) -> dict[int, bytes]:
        return {pid: self._processes.read(f"/proc/{pid}/status") for pid in pids}


class MemoryLimits:
    """The runs that have a limit, by launch id."""

    def __init__(self, processes: Sessions) -> None:
        self._processes = processes
        self._watches: dict[int, _Watch] = {}
        self.next_s: float | None = None
        """When ``step`` has something to do; None = no run has a limit."""

    def begin(self, launch_id: int, max_bytes: int) -> None:
        """Begin to check a run."""
        self._watches[launch_id] = _Watch(self._processes, launch_id, max_bytes)
        self._plan()

    def end(self, launch_id: int) -> None:
        """Stop checking a run, if it has a limit."""
        if self._watches.pop(launch_id, None):
            self._plan()

    def step(self) -> dict[int, int]:
        """Advance the checks that are due; return the bytes of each run that exceeds its limit."""
        at_s = now_s()
        if self.next_s is None or at_s < self.next_s:
            return {}
        exceeding = {}
        for launch_id, watch in self._watches.items():
            if watch.next_s <= at_s and (used_bytes := watch.step(len(self._watches))):
                exceeding[launch_id] = used_bytes
        self._plan()
        return exceeding

    def _plan(self) -> None:
        self.next_s = min((watch.next_s for watch in self._watches.values()), default=None)
