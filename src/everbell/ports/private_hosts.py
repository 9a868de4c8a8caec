"""The storage of the hosts that confined jobs may call (``domain.projects.private_hosts``)."""

from collections.abc import Collection
from typing import Protocol

from everbell.domain.projects.private_hosts import HostList


class PrivateHostStore(Protocol):
    """Each project has a list of hosts, which is deleted with it.

    ``add_project`` stores an empty list. A project that an earlier release has created has none.
    The marks of jobs and secrets are written by ``add_jobs``, ``change_job`` and ``set_secret``.
    """

    async def host_lists(
        self, project_ids: Collection[int], among: Collection[str] | None = None
    ) -> dict[int, HostList]:
        """Return the lists of those projects that have one; with ``among``, only these hosts."""
        ...

    async def changed_host_lists(self, after_revision: int) -> dict[int, int]:
        """Return the revisions that are higher than this one, by project id."""
        ...

    async def projects_without_host_list(self) -> list[int]:
        """Return the ids of the projects without a list, sorted."""
        ...

    async def add_host_list(self, project_id: int, hosts: Collection[str], now_us: int) -> None:
        """Give a project its first list, unless it has one. Raises NotFoundError."""
        ...

    async def set_host(self, project_id: int, host: str, now_us: int, *, is_allowed: bool) -> None:
        """Add a host to a project's list, or remove it. Raises NotFoundError without a list.

        If the list is already so, nothing changes, and the audit log gets no entry.
        """
        ...

    async def confined_jobs(self, job_ids: Collection[int]) -> set[int]:
        """Return the ids of those jobs whose address a caller of one project has chosen."""
        ...

    async def has_confined_secret(self, project_id: int, names: Collection[str]) -> bool:
        """Return whether a caller of one project has set the value of one of these secrets."""
        ...
