"""The forms of small store operations that serve many runs at once; see ``core.batching``.

Each needs the same number of round trips, however many items it receives.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from msgspec import Struct

from everbell.domain.job import JobVersion
from everbell.domain.remembered import Topic
from everbell.domain.run import Run, RunKey
from everbell.ports.output import OutputChunk
from everbell.ports.run_filter import RunFilter


class Remembered(NamedTuple):
    """A value of ``remember``."""

    scope: Topic
    key: str
    value: bytes
    at_us: int


class Recall(NamedTuple):
    """Asks for the values of a scope from a time on; ``key`` None = with any key."""

    scope: Topic
    key: str | None
    since_us: int


class Revision(NamedTuple):
    """A new value, which is only stored if the present one is ``old``."""

    new: Remembered
    old: bytes


class AttemptKey(Struct, frozen=True, gc=False):
    """Identifies one attempt of a run."""

    run: RunKey
    attempt: int


class BulkStore(Protocol):
    """A list of answers has one for each item, in the same order."""

    async def remember_many(self, entries: Sequence[Remembered]) -> list[bytes | None]:
        """Do ``remember`` for each entry. No two may have the same scope and key."""
        ...

    async def recall_many(self, recalls: Sequence[Recall]) -> list[list[Remembered]]:
        """Return the values that each item asks for, in no particular order."""
        ...

    async def revise_many(self, revisions: Sequence[Revision]) -> list[bool]:
        """Do ``revise`` for each item, as if one after the other."""
        ...

    async def get_runs(self, keys: Collection[RunKey]) -> dict[RunKey, Run]:
        """Return those of these runs that exist."""
        ...

    async def read_inputs(self, keys: Collection[RunKey]) -> dict[RunKey, str]:
        """Return the input of those of these runs that have any."""
        ...

    async def runs_of_jobs(
        self, from_us_by_job: Mapping[int, int | None], where: RunFilter, limit: int
    ) -> dict[int, list[Run]]:
        """Do ``list_runs`` for each job, from its own first slot on; None = from any slot.

        ``where`` names no job, and doesn't select future runs.
        """
        ...

    async def versions_of_jobs(self, job_ids: Sequence[int]) -> dict[int, list[JobVersion]]:
        """Do ``job_versions`` for each job."""
        ...

    async def output_ends(
        self, attempt_by_run: Mapping[RunKey, int], size_bytes: int
    ) -> dict[RunKey, list[OutputChunk]]:
        """Do ``read_output`` for the last ``size_bytes`` of one attempt of each run."""
        ...

    async def output_sizes(self, attempts: Sequence[AttemptKey]) -> list[int]:
        """Return the offset at which the output of each attempt ends; 0 = it has none."""
        ...

    async def read_outputs(self, size_by_attempt: Mapping[AttemptKey, int]) -> list[bytes]:
        """Return the output of each attempt, up to a size that ``output_sizes`` has returned."""
        ...
