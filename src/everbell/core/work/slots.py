"""Reads which jobs and runs do scheduled work, for `failed retry` and for the advice to type it.

A slot is *undone* if it failed or was missed, and still needs a run. For most jobs, only the latest
slot counts, because it makes up for earlier ones. For others, such as a daily export, *each slot
counts*. ``domain.work`` has these rules.

This module adds chains. If a nightly ``export`` starts ``upload`` through ``then``, it is the
*leader* of ``upload``. That *follower* can leave its part of the slot undone, although it has no
schedule.

All functions raise StoreError.
"""

from collections.abc import Sequence

from everbell.core.lookup import all_jobs
from everbell.core.work.runs import work_key, work_keys
from everbell.domain.job import Job
from everbell.domain.pipelines.chain import followers
from everbell.domain.run import PLANNED, Run, RunKey
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.times import US
from everbell.domain.work.advice import Origin
from everbell.domain.work.each_slot import each_slot_counts
from everbell.domain.work.slots import has_slot_work
from everbell.domain.work.undone import listing_of
from everbell.ports.store import DefinitionStore, JobFilter, RunFilter, Store
from everbell.ports.work import WorkStore

PASS_RUNS_MAX = 10_000
"""How many undone runs of backfills are read at once."""


class SlotRules:
    """Says which jobs can have undone slots, taking their leaders into account."""

    def __init__(self, jobs_with_followers: Sequence[Job], retired_ids: set[int]) -> None:
        self._retired_ids = retired_ids
        # By project id and the text that names the follower in `then`: its name, id or uuid.
        self._leaders_by_link: dict[tuple[int, str], list[Job]] = {}
        for job in jobs_with_followers:
            for link in followers(job.definition, "succeeded"):
                self._leaders_by_link.setdefault((job.project_id, link.job), []).append(job)

    @classmethod
    async def read(cls, store: DefinitionStore, jobs: Sequence[Job]) -> SlotRules:
        """Read what is needed to judge these jobs."""
        where = JobFilter(project_ids=tuple({job.project_id for job in jobs}), with_followers=True)
        with_followers = [job async for job in all_jobs(store, where)]

        # A job with `run_on: each` has a copy for each machine. If a copy is disabled although its
        # original isn't, its machine was removed. Such a *retired* copy has no work.
        copies = [job for job in jobs if job.copy_of and not job.enabled]
        originals = await store.get_jobs(list({copy.copy_of for copy in copies})) if copies else []
        disabled_ids = {job.id for job in originals if not job.enabled}
        return cls(with_followers, {copy.id for copy in copies if copy.copy_of not in disabled_ids})

    def leaders(self, job: Job) -> list[Job]:
        """Return the jobs whose success starts this one, directly or through others."""
        if not self._leaders_by_link:
            return []
        found: dict[int, Job] = {}
        unvisited = [job]
        while unvisited:
            follower = unvisited.pop()
            for name in (follower.name, str(follower.id), follower.uuid):
                direct = self._leaders_by_link.get((follower.project_id, name), [])
                unvisited += [leader for leader in direct if leader.id not in found]
                found.update((leader.id, leader) for leader in direct)
        return list(found.values())

    def has_slot_work(self, job: Job) -> bool:
        """Return whether a job has scheduled work at all."""
        if not has_slot_work(job.definition) or job.id in self._retired_ids:
            return False
        if job.version > 1 and each_slot_counts(job.definition):
            return True  # it may still have undone slots of a schedule that an edit has removed
        if job.definition.active_schedule:
            return True
        return any(leader.definition.active_schedule for leader in self.leaders(job))

    def each_slot_counts(self, job: Job) -> bool:
        """Return whether each slot of a job, or of one of its leaders, counts."""
        return any(each_slot_counts(member.definition) for member in (job, *self.leaders(job)))


async def incident_start_us(store: Store, job: Job, slot_us: int) -> int:
    """Return when the series of failures that includes this slot may have begun.

    That is just after the job's last successful slot before it, or else the job's creation. The
    advice for a job whose slots each count retries from there, to cover the whole series. The
    failures of one backfill are a series too, although their slots may have succeeded before.
    """
    successes = RunFilter(
        job_id=job.id, states=("succeeded",), triggers=tuple(sorted(PLANNED)), to_us=slot_us
    )
    latest = await store.list_runs(successes, 1)
    start_us = latest[0].key.slot_us + US if latest else job.created_us
    return min(start_us, slot_us, *await _undone_of_same_pass_us(store, job, slot_us))


async def _undone_of_same_pass_us(store: WorkStore, job: Job, slot_us: int) -> list[int]:
    """Return the job's slots whose runs have failed in the same backfill as that of this slot."""
    undone = await store.undone_pass_runs([job.id], PASS_RUNS_MAX)
    if not any(run.key.slot_us == slot_us for run in undone):
        return []
    pass_by_key = await store.read_passes([run.key for run in undone])
    passes = {of_pass for key, of_pass in pass_by_key.items() if key.slot_us == slot_us}
    return [key.slot_us for key, of_pass in pass_by_key.items() if of_pass in passes]


async def followers_of_slots(store: Store, followers: Sequence[Run]) -> set[RunKey]:
    """Return the keys of those followers' runs whose chain began with a slot.

    All earlier runs of the chain must still be stored, and must have succeeded.
    """
    found = set()
    # For each follower, the run that the walk up its chain has reached.
    ancestors = {run.key: RunKey.parse(run.parent) for run in followers}
    while ancestors:  # one link of all chains at a time
        stored = await store.get_runs(set(ancestors.values()))
        first_runs = [run for run in stored.values() if not run.parent]
        work_by_run = await work_keys(store, first_runs)
        further = {}
        for key, ancestor_key in ancestors.items():
            ancestor = stored.get(ancestor_key)
            if ancestor is None or ancestor.state != "succeeded":
                continue
            if ancestor.parent:
                further[key] = RunKey.parse(ancestor.parent)
            elif work_by_run[ancestor.key].is_planned:
                found.add(key)
        ancestors = further
    return found


async def origin_of(store: Store, job: Job, run: Run) -> Origin:
    """Return what kind of work a run has left undone, which decides the advice to repeat it.

    - ``slot``: a slot of a recurring job, or a follower's part of it.
    - ``listed``: an item of ``everbell failed list``, such as the run of a one-time job.
    - ``single``: a slot that `failed retry` won't find, so the advice must name its run or time.
    - ``manual``: work that starting the job by hand would do.
    - ``expired``: the run was deleted with the old history.

    A planned run needs no query.
    """
    if run.has_expired:
        return "expired"
    if run.parent:  # it is a follower
        is_scheduled = has_slot_work(job.definition) and await followers_of_slots(store, [run])
        return "slot" if is_scheduled else "manual"

    # Some runs are only listed if they had custom parameters (`with_input`). A `Run` doesn't carry
    # those, so we read them.
    listing = listing_of(run, job.definition, run.state)
    if listing == "yes" or (listing == "with_input" and await store.read_input(run.key)):
        return "listed"

    # A retry or a moved run does the work of another run. See whether that was a slot.
    work = await work_key(store, run)
    if not is_of_slot(work):
        return "manual"

    # `job run-instead` can move a slot to an earlier time. If that run fails before the slot's own
    # time, the slot isn't listed yet.
    is_ahead = work.slot_us > max(run.key.slot_us, run.finished_us or 0)
    has_slots = has_slot_work(job.definition) and job.definition.active_schedule is not None
    return "slot" if has_slots and not is_ahead else "single"
