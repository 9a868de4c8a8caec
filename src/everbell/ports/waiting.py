"""The lines in which runs wait, and work that continues outside the ledger."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from everbell.domain.run import RunKey
from everbell.domain.runs.waiting import BlockedLine, Lingering


class WaitingStore(Protocol):
    """Part of the store.

    - Blocked lines and lingering work belong to a node. They are neither listed nor counted once
      that node is dead or has left, and ``prune_nodes`` deletes them.
    - Lingering work counts as an active run in ``due``, ``take_queued`` and ``list_limits``. It
      keeps the shared limits that its job had when it was stored.
    - ``delete_job`` stores the job's active runs as lingering work, unless their node has an
      earlier release, which would never remove it.
    """

    async def set_lines(self, lines: Mapping[int, int]) -> None:
        """Correct the lines of jobs, given by id, and of their queued runs. Skip locked rows."""
        ...

    async def set_blocked_lines(self, node: str, lines: Sequence[BlockedLine]) -> None:
        """Replace the blocked lines of a node."""
        ...

    async def obstacle(self, project_id: int, line: int) -> str:
        """Return what blocks a line on some node, the first by name; "" = nothing does."""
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
