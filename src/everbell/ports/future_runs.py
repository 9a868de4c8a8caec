"""The keys of future runs, and the number of such runs. ``domain.runs.own_keys`` has the terms."""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from everbell.domain.run import NewRun, Run, RunKey
from everbell.domain.runs.own_keys import Withdrawn


class KeyedRun(NamedTuple):
    """The run of a key, and when the key was last requested or withdrawn."""

    key: str
    run: Run
    changed_us: int


class FutureBound(NamedTuple):
    """A project has at most ``amount`` future runs, once they have been counted.

    It is the exact count at ``counted_us`` (0 = never), plus the future runs that were queued
    since, minus those that were cancelled.
    """

    amount: int = 0
    counted_us: int = 0


class FutureRunStore(Protocol):
    """Finds future runs by an application's key, and bounds their number."""

    async def enqueue_keyed(
        self, new: NewRun, key: str, now_us: int
    ) -> tuple[Run, Withdrawn | None]:
        """Queue a run under a key, and withdraw the key's earlier work; return both.

        An earlier run that has started stays. If ``new`` is stored already, nothing changes.
        Raises NotFoundError (job).
        """
        ...

    async def withdraw_keys(
        self, job_id: int, keys: Sequence[str], now_us: int
    ) -> tuple[list[Run], list[Withdrawn]]:
        """Withdraw the work of those keys that have a run, even if it has started.

        Returns the runs that the audit log names, one for each changed key, and the work of all
        keys, sorted. Raises NotFoundError (job).
        """
        ...

    async def find_keyed(self, job_id: int, key: str) -> KeyedRun | None:
        """Return the run of a key; None = the key is unknown, or its run has been deleted."""
        ...

    async def keys_with_prefix(self, job_id: int, prefix: str, after: str, limit: int) -> list[str]:
        """Return a job's keys that begin with ``prefix`` and follow ``after``, by code point."""
        ...

    async def own_keys(self, runs: Sequence[RunKey]) -> dict[RunKey, str]:
        """Return the key of each of these runs that has one."""
        ...

    async def future_bound(self, project_id: int) -> FutureBound:
        """Return the bound of a project's future runs, without reading them."""
        ...

    async def measure_future_bound(self, project_id: int, now_us: int) -> tuple[int, int]:
        """Count a project's future runs; return their number, and the *correction* of the bound."""
        ...

    async def correct_future_bound(self, project_id: int, correction: int, counted_us: int) -> None:
        """Store a correction. The requests since it was measured still count."""
        ...
