"""Concurrency limits that jobs of a project share."""

from typing import Protocol

from everbell.domain.projects.project import Limit


class LimitStore(Protocol):
    """How many runs of jobs that use a limit may be active at the same time."""

    async def set_limit(self, limit: Limit, *, is_new: bool = False) -> Limit:
        """Store or change a limit. Raises NotFoundError (project).

        With ``is_new``, raises ConflictError instead of changing a limit that was set.
        """
        ...

    async def delete_limit(self, project_id: int, name: str) -> None:
        """Delete a limit. Jobs that use it then run one at a time. Raises NotFoundError."""
        ...

    async def list_limits(self, project_ids: tuple[int, ...] | None) -> list[Limit]:
        """Return limits and their numbers of active runs; None = of all projects."""
        ...
