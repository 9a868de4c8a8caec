"""Knows which jobs are from before version 1.0, which have another default for ``leftovers``.

*Leftovers* are the processes that a job's program leaves running when it exits. The default is
``wait``: the node waits while they work, and then stops them. For earlier jobs it is
``stop_group``: the node kills those in the program's process group, and leaves daemons running.

The database stores the id of the last earlier job. The jobs themselves have no mark, because
older nodes couldn't read it, and applying the files of these jobs would remove it.
"""

from __future__ import annotations

from everbell.compat.earlier.jobs import BEFORE_1_0_KEY, with_earlier_leftovers
from everbell.core.lookup import all_jobs
from everbell.domain.cluster.formats import Since, older_nodes
from everbell.domain.job import Job
from everbell.engine.service import IDLE_S, Service
from everbell.ports.clock import Clock
from everbell.ports.store import JobFilter, Store

POLL_S = 2.0


class EarlierJobs(Service):
    """Counts new jobs as earlier ones too until the last node from before 1.0 has stopped."""

    name = "upgrade"

    def __init__(self, clock: Clock, store: Store) -> None:
        super().__init__(clock)
        self._store = store
        self._last_id = 0
        self._has_older_nodes = False

    async def load(self) -> None:
        """Read which jobs these are; call it before any job runs. Raises StoreError."""
        self._last_id = int(await self._store.meta(BEFORE_1_0_KEY) or 0)
        self._has_older_nodes = bool(self._last_id) and await self._is_upgrading()

    def as_it_runs(self, job: Job) -> Job:
        """Return a job with the defaults of its release. Never store the result."""
        is_earlier = self._has_older_nodes or (job.copy_of or job.id) <= self._last_id
        return with_earlier_leftovers(job) if is_earlier else job

    async def step(self) -> float:
        """Count the jobs that were created while older nodes were running as earlier jobs."""
        if not self._has_older_nodes:
            return IDLE_S
        is_upgrading = await self._is_upgrading()
        if ids := [job.id async for job in all_jobs(self._store, JobFilter(after=self._last_id))]:
            await self._store.meta(BEFORE_1_0_KEY, str(ids[-1]), overwrite=True)
            self._last_id = ids[-1]
        self._has_older_nodes = is_upgrading
        return POLL_S

    async def _is_upgrading(self) -> bool:
        nodes = await self._store.current_nodes()
        return bool(older_nodes(nodes, self.clock.now_us(), Since.PROCESS_RULES))
