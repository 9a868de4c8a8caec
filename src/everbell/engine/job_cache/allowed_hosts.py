"""Keeps the private hosts of projects in memory, so that a confined job starts without a query.

``domain.projects.private_hosts`` explains which jobs are confined.
"""

import asyncio
from collections.abc import Collection, Sequence
from typing import NamedTuple
from weakref import WeakValueDictionary

from everbell.domain.job import Job
from everbell.domain.projects.private_hosts import NO_HOSTS, secrets_in_hosts, urls_of
from everbell.ports.private_hosts import PrivateHostStore


class ProjectHosts:
    """The current hosts of one project, which all its cached jobs share."""

    def __init__(self) -> None:
        self.hosts = frozenset[str]()


class JobReach(NamedTuple):
    """Whether a job is confined, and to which hosts.

    A job that isn't may still be so for an attempt, through the secret that names its host.
    """

    is_confined: bool
    project: ProjectHosts


class AllowedHosts:
    """Has a project's hosts for as long as the cache or an attempt has one of its jobs."""

    def __init__(self, store: PrivateHostStore) -> None:
        self._store = store
        self._by_project = WeakValueDictionary[int, ProjectHosts]()
        self._revision = 0
        """Each change up to this revision has been read."""
        # Without the lock, a slow first read could store its result after a newer one.
        self._lock = asyncio.Lock()

    async def reach_of(self, jobs: Sequence[Job]) -> dict[int, JobReach]:
        """Return the reach of those jobs that may be confined, by id. Raises StoreError."""
        calling = [job for job in jobs if urls_of(job.definition)]
        if not calling:
            return {}
        # A job's copy for one machine has the addresses of its original.
        confined_ids = await self._store.confined_jobs({job.copy_of or job.id for job in calling})
        limited = [
            job
            for job in calling
            if (job.copy_of or job.id) in confined_ids or secrets_in_hosts(job.definition)
        ]
        if not limited:
            return {}
        projects = await self._projects({job.project_id for job in limited})
        return {
            job.id: JobReach((job.copy_of or job.id) in confined_ids, projects[job.project_id])
            for job in limited
        }

    async def _projects(self, ids: Collection[int]) -> dict[int, ProjectHosts]:
        async with self._lock:
            projects = {project_id: ProjectHosts() for project_id in ids} | self._cached(ids)
            # Read the cached ones too: a new job may be for a host that was allowed a moment ago.
            await self._read_into(projects)
            self._by_project.update(projects)
            return projects

    async def read_changes(self) -> None:
        """Read the hosts that have changed, however many projects there are. Raises StoreError."""
        async with self._lock:
            if not self._by_project:
                return
            revisions = await self._store.changed_host_lists(self._revision)
            await self._read_into(self._cached(revisions))
            self._revision = max(revisions.values(), default=self._revision)

    async def read_all(self) -> None:
        """Read all hosts again, as needed after a restore into a cluster. Raises StoreError."""
        async with self._lock:
            await self._read_into(dict(self._by_project))

    def _cached(self, ids: Collection[int]) -> dict[int, ProjectHosts]:
        found = {project_id: self._by_project.get(project_id) for project_id in ids}
        return {project_id: hosts for project_id, hosts in found.items() if hosts is not None}

    async def _read_into(self, projects: dict[int, ProjectHosts]) -> None:
        if not projects:
            return
        lists = await self._store.host_lists(projects.keys())
        for project_id, project in projects.items():
            project.hosts = lists.get(project_id, NO_HOSTS).hosts
