"""The hosts of projects, and the marks of confined jobs and secrets, in memory."""

from everbell.domain.errors import no_such
from everbell.domain.projects.private_hosts import HostList
from support.memory_store.audit import noted
from support.memory_store.data import Data


class MemoryPrivateHosts:
    """Implements ``everbell.ports.private_hosts.PrivateHostStore``."""

    _data: Data

    async def host_lists(self, project_ids, among=None):
        return {
            project_id: HostList(revision, hosts if among is None else hosts & set(among))
            for project_id, (revision, hosts) in self._data.host_lists.items()
            if project_id in project_ids
        }

    async def changed_host_lists(self, after_revision):
        return {
            project_id: listed.revision
            for project_id, listed in self._data.host_lists.items()
            if listed.revision > after_revision
        }

    async def projects_without_host_list(self):
        return sorted(self._data.projects.keys() - self._data.host_lists.keys())

    async def add_host_list(self, project_id, hosts, now_us):
        if project_id not in self._data.projects:
            raise no_such("project", project_id)
        if project_id not in self._data.host_lists:
            await self._store_hosts(project_id, frozenset(hosts), now_us)

    async def set_host(self, project_id, host, now_us, *, is_allowed):
        if project_id not in self._data.host_lists:
            raise no_such("project", project_id)
        hosts = self._data.host_lists[project_id].hosts
        if (host in hosts) != is_allowed:
            await self._store_hosts(project_id, hosts ^ {host}, now_us)

    @noted
    async def _store_hosts(self, project_id, hosts, now_us):
        lists = self._data.host_lists
        highest = max((listed.revision for listed in lists.values()), default=0)
        lists[project_id] = HostList(max(highest + 1, now_us), hosts)
        self._data.own_changes += 1

    async def confined_jobs(self, job_ids):
        marks = self._data.confined_jobs
        return {job_id for job_id in job_ids if job_id in self._data.jobs and marks[job_id]}

    async def has_confined_secret(self, project_id, names):
        keys = [(project_id, name) for name in names]
        return any(key in self._data.secrets and self._data.confined_secrets[key] for key in keys)
