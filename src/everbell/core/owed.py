"""Reads which jobs and runs do scheduled work, for `failed retry` and for the advice to type it.

``domain.runs.owed`` has the rules. All functions raise StoreError.
"""

from __future__ import annotations

from collections.abc import Sequence

from everbell.core.lookup import all_jobs
from everbell.core.runs import work_key
from everbell.domain.job import US, Job
from everbell.domain.pipelines.chain import followers
from everbell.domain.run import PLANNED, Run, RunKey
from everbell.domain.runs.keys import is_of_slot, slot_in_key
from everbell.domain.runs.owed import can_owe, owes_each_slot
from everbell.domain.runs.repair_advice import Origin
from everbell.domain.runs.work import listing_of
from everbell.ports.store import JobFilter, RunFilter, Store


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
        if job.version > 1 and owes_each_slot(job.definition):
            return True  # an edit may have removed its schedule
        return any(member.definition.active_schedule for member in (job, *self.leaders(job)))

    def owes_each_slot(self, job: Job) -> bool:
        """Return whether a job or one of its leaders owes each slot."""
        return any(owes_each_slot(member.definition) for member in (job, *self.leaders(job)))


async def incident_start_us(store: Store, job: Job, slot_us: int) -> int:
    """Return a time after the job's last successful slot before this one."""
    successes = RunFilter(
        job_id=job.id, states=("succeeded",), triggers=tuple(sorted(PLANNED)), to_us=slot_us
    )
    latest = await store.list_runs(successes, 1)
    start_us = latest[0].key.slot_us + US if latest else job.created_us
    return min(start_us, slot_us)  # a backfilled slot can be older than its job


async def followers_of_slots(store: Store, followers: Sequence[Run]) -> set[RunKey]:
    """Return the keys of the runs that follow a slot, with only successes in between."""
    found = set()
    ancestors = {run.key: RunKey.parse(run.parent) for run in followers}
    while ancestors:  # one link of all chains at a time
        stored = await store.get_runs(set(ancestors.values()))
        further = {}
        for key, ancestor_key in ancestors.items():
            ancestor = stored.get(ancestor_key)
            if ancestor is None or ancestor.state != "succeeded":
                continue
            if ancestor.parent:
                further[key] = RunKey.parse(ancestor.parent)
            elif slot_in_key(ancestor.key) is not None:
                found.add(key)
        ancestors = further
    return found


async def origin_of(store: Store, job: Job, run: Run) -> Origin:
    """Return what kind of work a run has left undone. A planned run needs no query."""
    if run.has_expired:
        return "expired"
    if run.parent:
        is_scheduled = can_owe(job.definition) and await followers_of_slots(store, [run])
        return "slot" if is_scheduled else "manual"
    listing = listing_of(run, job.definition, run.state)
    if listing == "yes" or (listing == "with_input" and await store.read_input(run.key)):
        return "listed"
    work = await work_key(store, run)
    if not is_of_slot(work):
        return "manual"
    # A run that was moved forward can end before its slot, which isn't owed until its time.
    is_ahead = work.slot_us > max(run.key.slot_us, run.finished_us or 0)
    has_slots = can_owe(job.definition) and job.definition.active_schedule is not None
    return "slot" if has_slots and not is_ahead else "single"
