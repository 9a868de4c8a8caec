"""Keeps the beginning and the end of a run's output, and drops the middle."""

import math
from collections.abc import Callable
from functools import partial

from everbell.config.schema import Settings
from everbell.domain.attempts.held_back import live_bytes
from everbell.domain.fields import DAY_S
from everbell.domain.projects.project_use import ProjectUse

MAX_CHUNK = 64 * 1024
"""Largest chunk in bytes."""

MAX_SEGMENTS = 4096
"""Maximum changes between streams in each half, to limit memory if they alternate all the time."""

PROJECT_PART = 100
"""A run stores at most this fraction (1/100) of what its project may still store."""


class ProjectSinks:
    """Creates the sinks of runs, and limits the output that each project stores in a day.

    The less a project has left, the less of each run is stored: a part of every run, instead of
    everything from some runs and nothing from others. ``monotonic`` returns seconds.
    """

    def __init__(self, settings: Settings, monotonic: Callable[[], float]) -> None:
        self._max_bytes = settings.execution.output_bytes
        self._per_day = settings.engine.max_project_output * 1_048_576 or math.inf
        self._monotonic = monotonic
        self._usage = ProjectUse(DAY_S)
        # Projects that are far from their limit need nothing computed, only their ``on_kept``.
        self._far_below_limit: dict[int, Callable[[int], None]] = {}

    def open(self, project_id: int) -> BoundedSink:
        """Return the sink of a run that starts now."""
        if on_kept := self._far_below_limit.get(project_id):
            return BoundedSink(self._max_bytes, "", on_kept)
        on_kept = partial(self.count, project_id)
        limit = self.limit(project_id)
        if limit < self._max_bytes:
            reason = ": the project stores too much output (setting engine.max_project_output)"
            return BoundedSink(limit, reason, on_kept)
        self._far_below_limit[project_id] = on_kept
        return BoundedSink(self._max_bytes, "", on_kept)

    def count(self, project_id: int, size: int) -> None:
        """See OutputBudget."""
        self._usage.add(project_id, size / self._per_day, self._monotonic())
        if self.limit(project_id) < self._max_bytes:
            self._far_below_limit.pop(project_id, None)

    def limit(self, project_id: int) -> int:
        """See OutputBudget."""
        free_share = max(1.0 - self._usage.used(project_id, self._monotonic()), 0.0)
        return int(min(free_share * self._per_day / PROJECT_PART, self._max_bytes))


class BoundedSink:
    """An OutputSink that keeps at most ``limit`` bytes: half from the start, half from the end.

    The start can be drained while the target runs; the end is only known when it stops. Bytes are
    stored unchanged, even NUL and invalid UTF-8. The result only depends on the writes, not on
    time. Not thread-safe.

    ``why`` is added to the note about dropped bytes. At the end, ``on_kept`` is called with the
    number of stored bytes.
    """

    def __init__(
        self, limit: int, why: str = "", on_kept: Callable[[int], None] | None = None
    ) -> None:
        self._reason = why
        self._on_kept = on_kept
        self._head_bytes_left = live_bytes(limit)
        self._tail_limit = limit // 2
        self._head: list[tuple[str, bytearray]] = []
        self._tail: list[tuple[str, bytearray]] = []
        self._tail_size = 0
        self._head_switches = 0
        self._head_stream = ""
        self._finished = False
        self.total_bytes = 0
        """How many bytes the target wrote, including dropped ones."""
        self.dropped_bytes = 0
        """Bytes that were not kept."""

    @property
    def truncated(self) -> bool:
        """Whether bytes were dropped."""
        return self.dropped_bytes > 0

    def write(self, stream: str, data: bytes) -> None:
        """Store bytes of ``out`` or ``err``. Never blocks and never fails."""
        if not data:
            return
        self.total_bytes += len(data)
        if self._finished:
            self.dropped_bytes += len(data)
            return
        if self._head_bytes_left > 0:
            data = self._to_head(stream, data)
        if data:
            self._to_tail(stream, data)

    def drain(self) -> list[tuple[str, bytes]]:
        """Return the chunks since the last drain, in order."""
        chunks = _cut(self._head)
        self._head.clear()
        return chunks

    def finish(self) -> list[tuple[str, bytes]]:
        """Return the remaining chunks, with a note if bytes were dropped.

        Later writes count as dropped; a second call returns nothing.
        """
        chunks = self.drain()
        if not self._finished and self.dropped_bytes:
            stream = "out"
            if self._tail:
                stream, _ = self._tail[0]
            marker = f"\n... {self.dropped_bytes} bytes dropped{self._reason} ...\n".encode()
            chunks.append((stream, marker))
        if self._tail:
            chunks += _cut(self._tail)
            self._tail.clear()
        if not self._finished and self._on_kept is not None:
            self._on_kept(self.total_bytes - self.dropped_bytes)
        self._finished = True
        return chunks

    def _to_head(self, stream: str, data: bytes) -> bytes:
        if stream != self._head_stream:
            self._head_stream = stream
            self._head_switches += 1
            if self._head_switches > MAX_SEGMENTS:
                self._head_bytes_left = 0
                return data
        taken = data[: self._head_bytes_left]
        self._head_bytes_left -= len(taken)
        _append(self._head, stream, taken)
        return data[len(taken) :]

    def _to_tail(self, stream: str, data: bytes) -> None:
        if len(data) > self._tail_limit:
            self.dropped_bytes += len(data) - self._tail_limit
            data = data[len(data) - self._tail_limit :]
        if data:
            _append(self._tail, stream, data)
            self._tail_size += len(data)
        while self._tail_size > self._tail_limit or len(self._tail) > MAX_SEGMENTS:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        _, oldest = self._tail[0]
        excess = self._tail_size - self._tail_limit
        if 0 < excess < len(oldest):
            del oldest[:excess]
            lost = excess
        else:
            lost = len(oldest)
            del self._tail[0]
        self._tail_size -= lost
        self.dropped_bytes += lost


def _append(segments: list[tuple[str, bytearray]], stream: str, data: bytes) -> None:
    """Add to the last segment if it has the same stream, so that small writes are cheap."""
    if segments:
        last_stream, last = segments[-1]
        if last_stream == stream and len(last) + len(data) <= MAX_CHUNK:
            last += data
            return
    segments.append((stream, bytearray(data)))


def _cut(segments: list[tuple[str, bytearray]]) -> list[tuple[str, bytes]]:
    return [
        (stream, bytes(data[start : start + MAX_CHUNK]))
        for stream, data in segments
        for start in range(0, len(data), MAX_CHUNK)
    ]
