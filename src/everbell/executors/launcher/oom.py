"""Lets Linux kill jobs first when memory runs out (*OOM*), and notices that it has killed.

This runs in the launcher, the process that starts programs for a node. Both classes open their file
once. That saves time in each start. And after ``linux.reading_as``, a launcher that isn't root may
no longer open its own ``oom_score_adj``.
"""

import contextlib
import os
from collections.abc import Iterator

JOB_SCORE = 300
"""How much higher a job's ``oom_score_adj`` is than the launcher's. The kernel kills the largest
process, and treats a job's as if it also had 30 % of all memory. With 1000, every tiny job would
die before an unrelated program of any size."""
SCORE_MAX = 1000
READ_SIZE = 16 * 1024


class JobScore:
    """Within ``with``, the launcher has the score of a job, so a program that starts inherits it.

    Setting the program's score after its start would miss its first children.
    """

    def __init__(self) -> None:
        self._file: int | None = None
        self._own_score = b""
        self._job_score = b""
        with contextlib.suppress(OSError, ValueError):
            file = os.open("/proc/self/oom_score_adj", os.O_RDWR)
            self._own_score = os.read(file, READ_SIZE)
            self._job_score = b"%d" % min(int(self._own_score) + JOB_SCORE, SCORE_MAX)
            self._file = file

    def __enter__(self) -> None:
        self._write(self._job_score)

    def __exit__(self, *_: object) -> None:
        self._write(self._own_score)

    def _write(self, score: bytes) -> None:
        if self._file is None:
            return
        try:  # noqa: SIM105 - `suppress` is slower, and this runs twice in each start
            os.write(self._file, score)
        except OSError:  # a sandbox forbids it, and jobs must still start
            pass


class KillCounter:
    """Counts the processes that were killed for lack of memory, in our cgroup if it is visible."""

    def __init__(self) -> None:
        self._file: int | None = None
        for path in _counter_paths():
            with contextlib.suppress(OSError):
                self._file = os.open(path, os.O_RDONLY)
                break

    def read(self) -> int | None:
        """Return the number of kills so far; None = it is unknown."""
        if self._file is None:
            return None
        try:
            text = os.pread(self._file, READ_SIZE, 0)
            return int(text.partition(b"\noom_kill ")[2].partition(b"\n")[0])
        except OSError, ValueError:
            return None


def _counter_paths() -> Iterator[bytes]:
    """Yield the files that may have a line ``oom_kill``, the most specific one first."""
    lines = []
    with contextlib.suppress(OSError), open("/proc/self/cgroup", "rb") as file:  # noqa: PTH123
        lines = file.read().splitlines()
    for line in lines:
        _, controllers, group = line.split(b":", 2)
        if controllers == b"memory":  # cgroup v1
            yield b"/sys/fs/cgroup/memory%b/memory.oom_control" % group
        elif not controllers:  # cgroup v2
            yield b"/sys/fs/cgroup%b/memory.events" % group
    yield b"/proc/vmstat"
