"""The lanes in which runs wait, and work that continues outside the ledger.

- A *lane* is the runs of one project that call the same thing, such as all callbacks to one
  destination. These runs wait together.
- A lane is *blocked* on a node while that node can't start its runs, for example at a rate limit.
- *Lingering work* continues on a node although its attempt has ended or its job was deleted. An
  example is a thread that can't be killed.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.lanes import Lane
from everbell.domain.runs.waiting import BlockedLane, Lingering


class WaitingStore(Protocol):
    """The part of the store that records lanes, why runs wait, and lingering work.

    - Blocked lanes and lingering work belong to a node. They are neither listed nor counted once
      that node is dead or has left, and ``prune_nodes`` deletes them.
    - Lingering work counts as an active run in ``due``, ``take_queued`` and ``list_limits``. It
      keeps the shared limits that its job had when it was stored.
    - ``delete_job`` stores the job's active runs as lingering work, if their node is known.
    """

    async def set_lanes(self, lanes: Mapping[int, Lane]) -> None:
        """Correct the lanes of jobs, given by id, and of their queued runs.

        Locked rows are skipped, because methods for runs never wait for a lock.
        """
        ...

    async def set_blocked_lanes(self, node: str, lanes: Sequence[BlockedLane]) -> None:
        """Replace the blocked lanes of a node."""
        ...

    async def blocked_lanes(self, lane: Lane) -> list[BlockedLane]:
        """Return what blocks a lane, in the order of ``lane.with_wider_lanes``, then by node.

        The wider lanes stand for all runs of its project, and for those of all projects.
        """
        ...

    async def set_waited_for(self, runs: Sequence[Run]) -> None:
        """Store what has delayed each run (``waited_for``), to show it to users. Skip locked rows.

        A run is also skipped if it has ended, or if another claim has replaced its fencing token.
        ``runs`` may have each key and token only once.
        """
        ...

    async def postpone(self, claim: Run, due_us: int) -> None:
        """Store a claim's reason and a later due time, if it has its token. Skip a locked row.

        The run keeps that time when it is returned to the queue.
        """
        ...

    async def claim_to_refuse(self, key: RunKey, now_us: int) -> bool:
        """Claim a queued run that no machine will start, so that ``finish`` can fail it.

        Returns False if the run isn't queued, isn't due, or is held. Unlike ``take_queued``, this
        ignores limits, and whether the job is disabled or parked. The claim has no node, so if the
        caller dies, the run is recovered like that of a dead node.
        """
        ...

    async def command_line(self, now_us: int, job_ids: Collection[int] | None) -> list[Run]:
        """Return unfinished runs of slots up to now, and their manual retries, sorted by key.

        ``job_ids`` None = of all jobs that need a worker. Of a job's queued first attempts, there
        are at most two: the oldest that catches up, and the oldest other one that is a manual retry
        or has the cause ``start_order``.
        """
        ...

    async def queued_late_runs(self, now_us: int, job_ids: Collection[int]) -> list[Run]:
        """Return these jobs' queued first attempts that catch up or retry a slot, in any order."""
        ...

    async def set_turns(self, due_times: Sequence[tuple[Run, int]]) -> None:
        """Give each run a due time, and the cause ``start_order``. Skip locked rows.

        A run is also skipped if it has started, or if its token or due time is no longer as given.
        """
        ...

    async def add_lingering(self, work: Lingering) -> None:
        """Store lingering work, unless its attempt is stored already."""
        ...

    async def list_lingering(self) -> list[Lingering]:
        """Return all lingering work, sorted by run and attempt."""
        ...

    async def cancel_lingering(self, key: RunKey) -> None:
        """Ask the node of a run's lingering work to stop it."""
        ...

    async def end_lingering(self, ended: Sequence[Lingering]) -> None:
        """Delete lingering work."""
        ...
