"""Which jobs a search for owed slots reads, and which of them owe each slot."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from everbell.core.lookup import all_jobs
from everbell.core.pipelines.needed import needing
from everbell.domain.job import Job
from everbell.domain.pipelines.chain import followers
from everbell.domain.run import RunKey
from everbell.domain.runs.owed import can_owe, owes_each_slot
from everbell.ports.store import JobFilter, Store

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

    def selects(self, key: RunKey) -> bool:
        """Return whether the caller has named this work."""
        return (
            (self.job_ids is None or key.job_id in self.job_ids)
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


class Debtors:
    """Knows what jobs can owe, which also depends on their *leaders*: the jobs that they follow."""

    def __init__(self, jobs_with_followers: Sequence[Job], retired_ids: set[int]) -> None:
        self._retired_ids = retired_ids
        self._leaders_by_link: dict[tuple[int, str], list[Job]] = {}
        for job in jobs_with_followers:
            for link in followers(job.definition, "succeeded"):
                self._leaders_by_link.setdefault((job.project_id, link.job), []).append(job)

    @classmethod
    async def read(cls, store: Store, jobs: Sequence[Job]) -> Debtors:
        """Read what is needed to judge these jobs."""
        where = JobFilter(project_ids=tuple({job.project_id for job in jobs}), with_followers=True)
        with_followers = [job async for job in all_jobs(store, where)]
        # If only a copy is disabled, its machine was removed.
        copies = [job for job in jobs if job.copy_of and not job.enabled]
        originals = await store.get_jobs(list({copy.copy_of for copy in copies})) if copies else []
        disabled_ids = {job.id for job in originals if not job.enabled}
        return cls(with_followers, {copy.id for copy in copies if copy.copy_of not in disabled_ids})

    def leaders(self, job: Job) -> list[Job]:
        """Return the jobs whose success starts this one, directly or through others."""
        found: dict[int, Job] = {}
        unvisited = [job]
        while unvisited:
            follower = unvisited.pop()
            for name in (follower.name, str(follower.id), follower.uuid):
                direct = self._leaders_by_link.get((follower.project_id, name), [])
                unvisited += [leader for leader in direct if leader.id not in found]
                found.update((leader.id, leader) for leader in direct)
        return list(found.values())

    def can_owe(self, job: Job) -> bool:
        """Return whether a job has scheduled work at all."""
        if not can_owe(job.definition) or job.id in self._retired_ids:
            return False
        return any(member.definition.active_schedule for member in (job, *self.leaders(job)))

    def owes_each_slot(self, job: Job) -> bool:
        """Return whether a job or one of its leaders owes each slot."""
        return any(owes_each_slot(member.definition) for member in (job, *self.leaders(job)))
