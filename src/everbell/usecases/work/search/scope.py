"""Which jobs a search for undone slots reads."""

from typing import NamedTuple

from everbell.core.pipelines.needed import needing
from everbell.domain.job import Job
from everbell.domain.run import RunKey
from everbell.ports.store import Store

DEPENDENTS_MAX = 1000
"""How many jobs that need one job are read."""


class Scope(NamedTuple):
    """The slots that a caller has selected. Times are inclusive, and None doesn't filter."""

    project_ids: tuple[int, ...] | None
    job_ids: frozenset[int] | None
    keys: frozenset[RunKey] | None
    from_us: int
    to_us: int
    began_us: int
    """When the caller's first request arrived. Later slots belong to no page."""

    def selects_job(self, job_id: int) -> bool:
        """Return whether the caller has named this job, or all jobs."""
        return self.job_ids is None or job_id in self.job_ids

    def selects(self, key: RunKey) -> bool:
        """Return whether the caller has named this work."""
        return (
            self.selects_job(key.job_id)
            and (self.keys is None or key in self.keys)
            and self.from_us <= key.slot_us <= self.to_us
        )


async def with_dependents(store: Store, job_ids: frozenset[int]) -> list[Job]:
    """Return jobs, and those that need them directly or through others, sorted by id."""
    unvisited = await store.get_jobs(sorted(job_ids))
    jobs: dict[int, Job] = {}
    while unvisited:
        job = unvisited.pop()
        if job.id not in jobs:
            jobs[job.id] = job
            unvisited += await needing(store, job, DEPENDENTS_MAX)
    return [jobs[job_id] for job_id in sorted(jobs)]
