"""What the store does for jobs that need other jobs.

If ``report`` has ``needs`` with the job ``export``, each of its runs waits in the queue until
``export`` has succeeded. The run is due at the time when it would give up. Once ``export``
succeeds, ``advance`` makes it due at once.
"""

from collections.abc import Sequence
from typing import Protocol

from everbell.domain.job import Job
from everbell.domain.record import Record
from everbell.domain.run import Run, RunKey


class WaitingRun(Record, frozen=True, gc=False):
    """A run that waits for other jobs.

    If a user changes the job's ``wait`` meanwhile, the run's deadline must move. The two versions
    show that the job was edited: they differ until ``move_waits`` has stored the new deadline.
    """

    key: RunKey
    due_us: int
    """When it gives up."""
    version: int
    """The current version of its job."""
    wait_version: int = 0
    """The version of the job from whose ``wait`` the deadline was computed."""


class MovedWait(Record, frozen=True, gc=False):
    """The new deadline of a waiting run, and the version of the job that it was computed from."""

    run: WaitingRun
    due_us: int
    version: int


class NeedsStore(Protocol):
    """The runs that wait for other jobs, and what they wait for.

    A run waits if it is queued for its first attempt, is due in the future, and has the reason
    ``needs``, which may be followed by ``: `` and a text.
    """

    async def waiting_runs(
        self, now_us: int, limit: int, after: WaitingRun | None = None
    ) -> list[WaitingRun]:
        """Return waiting runs sorted by (due, key); ``after`` is the last of the previous page."""
        ...

    async def advance(self, keys: Sequence[RunKey], now_us: int) -> int:
        """Make waiting runs due now, but not before their slot; return how many were changed.

        Other runs, and those that another process has locked, stay as they are.
        """
        ...

    async def move_waits(self, moves: Sequence[MovedWait]) -> int:
        """Store the due time and version of runs that wait, or did; return how many were changed.

        A run stays as it is if it was claimed, if its due time or version has changed since it was
        read, or if another process has locked it.
        """
        ...

    async def named_jobs(self, names: Sequence[tuple[int, str]]) -> list[Job]:
        """Return the jobs with these (project id, name), sorted by id.

        For a job with ``run_on: each``, that includes its copy for each machine.
        """
        ...

    async def needing_jobs(self, project_id: int | None, name: str | None, limit: int) -> list[Job]:
        """Return jobs of a project whose ``needs`` has this name, sorted by id. None = any."""
        ...

    async def slot_runs(self, wanted: Sequence[tuple[int, int]]) -> list[list[Run]]:
        """Return, for each (job id, time), the runs of the job's latest slot up to then, by key.

        That can be two slots: the latest one that was planned, and the latest one that was planned
        or backfilled. They differ if a user has backfilled a later slot that has no planned run.
        The runs of both are returned, including retries.
        """
        ...
