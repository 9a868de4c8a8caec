"""What the store keeps of expired runs; ``domain.runs.summaries`` has the rule."""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from everbell.domain.run import RunKey
from everbell.domain.runs.summaries import Summary


class OldRunsPage(NamedTuple):
    """The jobs of some old runs, and the key at which the next page begins; None = no more."""

    job_ids: list[int]
    next_key: RunKey | None


class SummaryStore(Protocol):
    """Summaries are deleted with their job, and never by their age."""

    async def jobs_of_old_runs(
        self, before_us: int, limit: int, first: RunKey | None = None
    ) -> OldRunsPage:
        """Return the jobs of the next ``limit`` runs whose slots are before a time, each once."""
        ...

    async def jobs_to_summarize(
        self, job_ids: Sequence[int], from_us: int, now_us: int
    ) -> list[int]:
        """Return those of these jobs that have summaries, or may need some.

        A job needs none if it has ``KEPT`` successes, and a planned slot, between the two times.
        """
        ...

    async def read_summaries(self, job_ids: Sequence[int]) -> dict[int, list[Summary]]:
        """Return the summaries of those jobs that have any, the latest slot first."""
        ...

    async def change_summaries(self, new: Sequence[Summary], unwanted: Sequence[RunKey]) -> None:
        """Add and delete summaries. Ignore a new one that exists, or whose job doesn't."""
        ...
