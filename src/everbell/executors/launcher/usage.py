"""Measures the CPU time and the peak memory of each run's processes. Both are lower bounds.

The kernel reports the CPU time and the largest process when a process ends. Only samples show the
memory that several processes hold at the same time, as in ``sort big.csv | gzip``. A *sample* adds
up the memory of a run's processes from ``/proc``, so it needs Linux.

This runs in the loop of the launcher, the process that starts programs and passes on their output.
So we take one sample at a time, in small steps, and rest after each.
"""

import math
import resource
import sys
import time
from collections.abc import Iterator

from everbell.executors.launcher.members import Descendants, Sessions
from everbell.executors.launcher.memory import MIB, SHARED_MAX, held_bytes, share_bytes, size_of
from everbell.executors.launcher.messages import Used, now_s

SHORTEST_S = 0.25
LONGEST_S = 5.0
"""The time between two samples of a run is a quarter of its age, within these bounds."""
REST = 100
"""After a sample, none is taken for this many times the CPU time that it cost."""


class _Tally:
    """What one run has used so far."""

    __slots__ = ("cpu_s", "is_hidden", "largest", "next_s", "sampled", "started_s")

    def __init__(self, started_s: float) -> None:
        self.started_s = started_s
        self.next_s = started_s + SHORTEST_S  # when its next sample is due
        self.cpu_s = 0.0
        self.largest = 0  # the peak bytes of its largest ended process, according to the kernel
        self.sampled = 0  # the most bytes that a sample has found
        self.is_hidden = False  # a large process couldn't be read, so the peak is unknown


class Meter:
    """The use of the runs that are being measured, by launch id."""

    def __init__(self, processes: Sessions) -> None:
        # Reads /proc; None = this system doesn't allow samples.
        self._proc = processes if isinstance(processes, Descendants) else None
        self._unit = 1 if sys.platform == "darwin" else 1024  # bytes per unit of `ru_maxrss`
        self._tallies: dict[int, _Tally] = {}
        self._floor = 0  # the launcher's own peak memory when last read, plus a margin
        self._rested_s = 0.0  # when the rest after the latest sample is over
        self._sample: Iterator[bool] | None = None  # the sample in progress
        self.next_s = math.inf
        """When ``step`` has something to do."""

    def begin(self, launch_id: int) -> None:
        """Begin to measure a run."""
        tally = _Tally(now_s())
        self._tallies[launch_id] = tally
        if tally.next_s < self.next_s and self._proc is not None:
            self.next_s = max(tally.next_s, self._rested_s)

    def on_reaped(self, launch_id: int, used: resource.struct_rusage) -> None:
        """Count a process that has ended, with the descendants for which it has waited."""
        if tally := self._tallies.get(launch_id):
            tally.cpu_s += used.ru_utime + used.ru_stime
            tally.largest = max(tally.largest, used.ru_maxrss * self._unit)

    def end(self, launch_id: int) -> Used | None:
        """Return what a run has used; None = it wasn't measured."""
        tally = self._tallies.pop(launch_id, None)
        if tally is None:
            return None
        if not self._tallies:
            self.next_s = math.inf
            self._sample = None

        # A child starts with its parent's peak, so a figure near the launcher's own says nothing
        # about the child. The launcher's peak only grows. So read it again only if the figure is
        # above the last reading, and then compare with the new one.
        if tally.largest > self._floor:
            self._floor = self._own_peak() + 2 * MIB
        peak = tally.sampled
        if tally.largest > self._floor:
            peak = max(peak, tally.largest)
        cpu_ms = math.ceil(tally.cpu_s * 1000) or None
        if tally.is_hidden or not peak:
            return cpu_ms, None
        return cpu_ms, peak

    def _own_peak(self) -> int:
        if self._proc is None:
            return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * self._unit
        return size_of(self._proc.read("/proc/self/status"), b"\nVmHWM:")

    def step(self) -> float:
        """Read a little, if a sample is due; return the seconds until the next call."""
        at_s = now_s()
        if at_s < self.next_s or self._proc is None:
            return self.next_s - at_s

        # Unless a sample is in progress, begin one for the run that is due first. If even that run
        # isn't due yet, note when it will be.
        launch_id = min(self._tallies, key=lambda launch_id: self._tallies[launch_id].next_s)
        tally = self._tallies[launch_id]
        if self._sample is None and tally.next_s <= at_s:
            age_s = at_s - tally.started_s
            tally.next_s = at_s + min(max(age_s / 4, SHORTEST_S), LONGEST_S)
            self._sample = _sample(self._proc, launch_id, tally)
            self._rested_s = at_s
        if self._sample is None:
            self.next_s = tally.next_s
            return 0.0

        # Advance the sample in progress, which may be of another run than `tally`. Its cost extends
        # the rest that follows it.
        before_s = time.process_time()
        has_more = next(self._sample, False)
        self._rested_s += REST * (time.process_time() - before_s)
        if not has_more:
            self._sample = None
            self.next_s = self._rested_s
        return 0.0


def _sample(proc: Descendants, launch_id: int, tally: _Tally) -> Iterator[bool]:
    """Update the peak of a run. Yields before each slow read, so that output keeps flowing."""
    held = {}
    for member in proc.members(launch_id):
        if member.may_be_vfork:
            continue
        status = proc.read(f"/proc/{member.pid}/status")
        held[member.pid] = held_bytes(status)
        tally.sampled = max(tally.sampled, size_of(status, b"\nVmHWM:"))

    # That sum is too high, because it counts shared pages several times. The exact sum is slow to
    # read, so skip it unless it could raise the peak noticeably.
    if sum(held.values()) <= 1.1 * tally.sampled + 4 * MIB:
        return
    total = 0
    for pid, size in held.items():
        if not 0 < size <= SHARED_MAX:
            continue
        yield True
        share = share_bytes(proc.read(f"/proc/{pid}/smaps_rollup"))
        total += share
        # A process that has changed its user can't be read. A small one hardly changes the sum.
        if not share and held_bytes(proc.read(f"/proc/{pid}/status")) > tally.sampled / 10:
            tally.is_hidden = True
    tally.sampled = max(tally.sampled, total)
