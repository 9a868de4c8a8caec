"""Summaries of the runs that haven't ended, which may be too many to read."""

from typing import Protocol

from everbell.ports.run_filter import RunFilter


class UnfinishedStore(Protocol):
    """Neither method reads the history."""

    async def count_unfinished_runs(self, where: RunFilter) -> int:
        """Count the runs of a filter whose ``states`` are queued or active ones."""
        ...

    async def future_starts(self, where: RunFilter, limit: int) -> dict[int, int]:
        """Return each job's first slot among the runs of a filter whose ``future`` is True.

        The keys are the ids of up to ``limit`` jobs, sorted by (slot, id).
        """
        ...
