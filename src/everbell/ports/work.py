"""What the store does to link the runs of the same work, and to list work that has failed."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from everbell.domain.job import Record
from everbell.domain.run import Listing, NewRun, Run, RunKey
from everbell.domain.runs.owed import Dismissal
from everbell.domain.runs.work import FailedCount, FailedWork

STAND_INS_MAX = 5000


class WorkFilter(Record, frozen=True):
    """None doesn't filter. Times are inclusive bounds of the first failure.

    ``keys``: only work with these first runs. Expired work matches neither a time nor a key.
    """

    project_ids: tuple[int, ...] | None = None
    job_ids: tuple[int, ...] | None = None
    from_us: int | None = None
    to_us: int | None = None
    keys: tuple[RunKey, ...] | None = None

    @property
    def has_expired(self) -> bool:
        """Whether expired work can match."""
        return self.from_us is None and self.to_us is None and self.keys is None


class WorkPosition(NamedTuple):
    """A position in the list of failed work."""

    failed_us: int
    key: RunKey


class SlotEnd(NamedTuple):
    """A slot that was left undone at ``ended_us``."""

    job_id: int
    slot_us: int
    ended_us: int
    searched_from_us: int
    """The earliest slot at which to search for a run that supersedes it."""


class WorkStore(Protocol):
    """See ``domain.runs.work``. Deleting a job deletes its links and its failed work.

    - ``enqueue`` stores the link of a run that has ``work``, and ``change_job`` that of a
      replacement. ``purge`` deletes the links of the runs that it has deleted.
    - ``finish`` and ``recover`` list a failed run as its ``listing`` says, in the same batch,
      unless its work is done. If the work is listed already, the run becomes its last one, with or
      without input. A dismissal only ends when ``enqueue`` stores another run of the work.
    - Lists and counts leave out work that is dismissed, or that a linked run has done. A slot is
      also superseded by a later slot, and by a manual run without input that ends after its time.
    """

    async def read_links(self, keys: Sequence[RunKey]) -> list[tuple[RunKey, RunKey]]:
        """Return each of the runs that has a link, with the first run of its work."""
        ...

    async def period_versions(self, keys: Sequence[RunKey]) -> dict[RunKey, int]:
        """Return the ``NewRun.period_version`` of each of the runs that has or inherits one."""
        ...

    async def asks_check(self, key: RunKey) -> bool:
        """Return whether a run was queued with ``NewRun.asks_check``."""
        ...

    async def add_links(self, links: Mapping[RunKey, RunKey]) -> None:
        """Link runs to the first runs of their work. Existing links stay."""
        ...

    async def stand_ins(self, works: Sequence[RunKey]) -> list[tuple[RunKey, Run]]:
        """Return the runs that are linked to these first runs, each after the key of its first.

        Of more than ``STAND_INS_MAX``, the oldest ones that ended without success are left out.
        """
        ...

    async def unlinked_runs(self, beside: Sequence[RunKey] | None, limit: int) -> list[Run]:
        """Return retries and backfills without a link, sorted by key.

        Each has the job and slot of a run in ``beside``; None = of the last run of any failed work.
        """
        ...

    async def add_failures(self, failures: Sequence[tuple[RunKey, Listing]]) -> int:
        """List failed runs, unless their work is listed, dismissed or done; return how many."""
        ...

    async def list_failed(
        self, where: WorkFilter, limit: int, after: WorkPosition | None = None
    ) -> list[FailedWork]:
        """Return failed work whose last run is still stored, sorted by ``WorkPosition``."""
        ...

    async def count_failed(self, where: WorkFilter) -> FailedCount:
        """Count the work that isn't done."""
        ...

    async def list_expired(self, where: WorkFilter, limit: int) -> list[tuple[int, int]]:
        """Return the ids of the jobs with expired work, sorted, each with the amount."""
        ...

    async def retry_failed(self, retries: Sequence[NewRun]) -> int:
        """Queue and link runs, with the input of their ``work``; return how many.

        A run is left out unless its work is listed and has no unfinished run, and its job still has
        its version. So of simultaneous calls for the same work, only one queues a run.
        """
        ...

    async def dismiss_failed(self, keys: Sequence[RunKey], now_us: int) -> int:
        """Take work off the list; return how much."""
        ...

    async def dismiss_expired(self, where: WorkFilter) -> int:
        """Forget the expired work that matches; return how much."""
        ...

    async def settled_work(self, limit: int, after: RunKey | None = None) -> dict[RunKey, bool]:
        """Return a page of all failed work, sorted by job and key, and whether each is closed.

        Closed work is done, or has neither its last run nor an unfinished one.
        """
        ...

    async def forget_work(self, keys: Sequence[RunKey]) -> None:
        """Delete work that is still closed. Unless it is done or dismissed, it has expired.

        A slot that isn't superseded stays, as dismissed, for as long as its job.
        """
        ...

    # --- owed slots; see ``domain.runs.owed`` ---

    async def runs_at_slots(self, slots: Collection[RunKey]) -> list[Run]:
        """Return all runs with the job and slot of these keys, except deferred ones; sorted."""
        ...

    async def jobs_with_later_run(self, ends: Sequence[SlotEnd], now_us: int) -> set[int]:
        """Return the ids of the jobs with a later run without input that is done or unfinished.

        A run is later if its slot is, or if it hadn't ended at ``ended_us``. Future runs don't
        count.
        """
        ...

    async def retry_slots(self, retries: Sequence[NewRun]) -> int:
        """Queue and link runs without input, all at once; return how many.

        A run is left out if its key exists, if its job has another version by now, or if a run
        that is linked to its ``work`` is done or unfinished.
        """
        ...

    async def add_dismissals(self, dismissals: Sequence[Dismissal]) -> None:
        """Store those whose job exists. They expire with the history."""
        ...

    async def list_dismissals(self, job_ids: Collection[int]) -> list[Dismissal]:
        """Return the dismissals of jobs, sorted by their fields."""
        ...
