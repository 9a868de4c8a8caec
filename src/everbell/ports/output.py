"""The output and the input of runs."""

from collections.abc import Sequence
from typing import Protocol

from everbell.domain.record import Record
from everbell.domain.run import RunKey


class OutputChunk(Record, frozen=True, gc=False):
    """Part of a run's output. ``offset`` is its position in bytes."""

    key: RunKey
    attempt: int
    offset: int
    stream: str
    at_us: int
    data: bytes


class OutputStore(Protocol):
    """The output of attempts, and the input of runs.

    - ``append_output`` ignores chunks that are already stored, and output of deleted jobs.
      ``read_output`` returns the chunks of an attempt from a byte offset on, sorted by offset; the
      first chunk is cut there. A negative offset counts from the end.
    - ``read_input`` returns the stored ``NewRun.input``, also for retries and after the end.
    """

    async def append_output(self, chunks: Sequence[OutputChunk]) -> None:
        """Store output."""
        ...

    async def read_output(
        self, key: RunKey, attempt: int, offset: int, limit_bytes: int
    ) -> list[OutputChunk]:
        """Return output from ``offset`` on; at least one chunk if there is one."""
        ...

    async def read_input(self, key: RunKey) -> str:
        """Return the stored input of a run; "" if it has none or the run is not stored."""
        ...
