"""Knows which jobs are from before version 1.0, which have another default for ``leftovers``.

*Leftovers* are the processes that a job's program leaves running when it exits. The default is
``wait``: the node waits while they work, and then stops them. For earlier jobs it is
``stop_group``: the node kills those in the program's process group, and leaves daemons running.

The migration to version 1.0 has stored the id of the last earlier job. The jobs themselves have no
mark, because applying the files of these jobs would remove it. The node's cache of jobs
(``catalog.py``) passes each job through ``as_it_runs``.
"""

from __future__ import annotations

from everbell.compat.earlier.jobs import with_earlier_leftovers
from everbell.domain import meta_keys
from everbell.domain.job import Job
from everbell.ports.store import DefinitionStore


class EarlierJobs:
    """Gives the jobs from before version 1.0 the defaults that they had then."""

    def __init__(self, store: DefinitionStore) -> None:
        self._store = store
        self._last_id = 0

    async def load(self) -> None:
        """Read which jobs these are; call it before any job runs. Raises StoreError."""
        self._last_id = int(await self._store.read_current_meta(meta_keys.JOBS_BEFORE_1_0) or 0)

    def as_it_runs(self, job: Job) -> Job:
        """Return a job with the defaults of its release. Never store the result."""
        # A job's copy for one machine counts as being as old as the job.
        original_id = job.copy_of or job.id
        return with_earlier_leftovers(job) if original_id <= self._last_id else job
