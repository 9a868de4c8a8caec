"""Copying runs from one database into another, for ``usecases.database.done_work``."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Protocol

from everbell.domain.database.done_work import Continuation
from everbell.domain.run import Run, RunKey

type TableRows = dict[str, list[dict[str, Any]]]
"""Rows by the name of their table. Only a store reads them, on any kind of database."""


class DoneWorkStore(Protocol):
    """The reads also work on the previous release's tables. No node may run during the writes."""

    async def runs_after(
        self, after: RunKey | None, limit: int, *, only_unfinished: bool = False
    ) -> list[Run]:
        """Return the next runs of all jobs, in the order of their keys."""
        ...

    async def export_runs(self, keys: Collection[RunKey], versions: Mapping[int, int]) -> TableRows:
        """Return runs with their attempts, output, links, own keys and failed work.

        ``versions`` has the highest version of each job, by id. A run of a later one gets that.
        """
        ...

    async def export_dismissals(self, job_ids: Collection[int]) -> TableRows:
        """Return the dismissed slots of jobs."""
        ...

    async def import_rows(self, tables: TableRows, outdated: Collection[RunKey] = ()) -> None:
        """Delete the ``outdated`` runs, and add the exported rows that don't exist yet."""
        ...

    async def continue_jobs(self, continuations: Sequence[Continuation]) -> None:
        """Store the cursors and versions of jobs whose runs were imported."""
        ...
