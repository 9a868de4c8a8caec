"""Readings of memory and CPU by psutil."""

import contextlib
from pathlib import Path

import psutil


class SystemLoad:
    """LoadMeter of the real machine. If a reading fails, it returns the last value."""

    def __init__(self) -> None:
        self._process = psutil.Process()
        self._rss = 0
        self._cpu: float | None = None
        self._memory = (0, 0)

    def rss_bytes(self) -> int:
        """Return the resident memory of this process and of the programs that it started."""
        try:
            total = int(self._process.memory_info().rss)
            total += sum(_rss_of(pid) for pid in _descendants(self._process))
        except OSError, psutil.Error:
            return self._rss
        self._rss = total
        return total

    def cpu_percent(self) -> float:
        """Return the machine's CPU use since the last call, 0..100; the first call gives 0.

        The first reading would measure the start of the node.
        """
        try:
            use = float(psutil.cpu_percent(interval=None))
        except OSError, psutil.Error:
            return self._cpu or 0.0
        self._cpu = 0.0 if self._cpu is None else use
        return self._cpu

    def cores(self) -> int:
        """Return how many cores this process may use; at least 1."""
        try:
            return max(len(self._process.cpu_affinity() or ()), 1)
        except AttributeError, OSError, psutil.Error:  # not available on macOS
            return psutil.cpu_count() or 1

    def memory_bytes(self) -> tuple[int, int]:
        """Return the machine's memory, and how much of it is free for programs; 0 = unknown."""
        try:
            memory = psutil.virtual_memory()
        except OSError, psutil.Error:
            return self._memory
        self._memory = int(memory.total), int(memory.available)
        return self._memory


def _descendants(process: psutil.Process) -> list[int]:
    """Return the ids of all processes below one. On Linux, this needs no list of all processes."""
    if not Path(f"/proc/{process.pid}/task/{process.pid}/children").exists():
        return [child.pid for child in process.children(recursive=True)]
    pids = [process.pid]
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended meanwhile
            for task in Path(f"/proc/{pid}/task").iterdir():
                pids += map(int, (task / "children").read_bytes().split())
    return pids[1:]


def _rss_of(pid: int) -> int:
    try:
        return int(psutil.Process(pid).memory_info().rss)
    except psutil.Error:  # it has ended meanwhile
        return 0
