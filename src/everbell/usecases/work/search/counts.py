"""Counts the slots behind "3 scheduled runs are not done" in ``status``, ``doctor`` and elsewhere.

This covers the jobs whose slots *each count*: every failed or missed slot needs its own retry, as
with ``--misfire all``. Any other job only has to repeat its latest slot, which its health already
shows.

The count uses the same functions as ``everbell failed list``, so that the two
agree. It may have to read a lot of history, so it is bounded, runs in the background, and pauses
between steps to leave time for other work. All functions raise StoreError.
"""

import dataclasses
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial

from msgspec.structs import replace

from everbell.core.lookup import find_job
from everbell.core.work.slots import SlotRules
from everbell.domain.errors import LimitError
from everbell.domain.job import Job
from everbell.domain.pipelines.chain import followers
from everbell.domain.work.counts import UndoneSlots
from everbell.domain.work.slots import UndoneSlot
from everbell.ports.store import PAGE_BYTES, DefinitionStore, JobFilter, Page
from everbell.usecases.context import Actor, Services
from everbell.usecases.recent import WAIT_S, Pause
from everbell.usecases.work.search.candidates import read_candidates
from everbell.usecases.work.search.states import open_slots, without_dismissed

JOBS_MAX = 100_000
SLOTS_MAX = 200_000
"""How many jobs whose slots may each count, and how many unsuccessful slots, one count reads."""
JOB_SLOTS_MAX = 10_000
"""The most slots for one job, so that it can't use up the total. For a job that runs every minute,
this is about a week."""
PAGE = 500
"""How many jobs or slots are read between two pauses."""
SEARCHED = 10_000
"""How many definitions the database searches between two pauses."""
MAX_AGE_S = 3600.0
"""How long a count may be reused. With its pauses, the largest count is so slow that a lower age
would expire each result before the next is ready, and leave gaps in the metric."""

OnSlots = Callable[[Sequence[UndoneSlot]], None]


async def recent_count(
    services: Services, actor: Actor, wait_s: float = WAIT_S
) -> UndoneSlots | None:
    """Count in the actor's projects. Callers share the result; None = none is ready in time."""
    actor.require("read")
    return await services.recent.get(
        services.clock,
        ("undone slots", actor.project_ids),
        partial(_count_projects, services, actor.project_ids),
        max_age_s=MAX_AGE_S,
        wait_s=wait_s,
    )


async def count_of_job(services: Services, job: Job, from_us: int = 0) -> UndoneSlots:
    """Count the slots of one job from a time on, without the cache."""
    counter = _Counter(services, _no_pause)
    await counter.add([job], from_us)
    return counter.total


async def visit_undone_slots(
    services: Services,
    project_ids: tuple[int, ...] | None,
    on_slots: OnSlots,
    to_us: int | None = None,
) -> None:
    """Pass the slots up to a time that a count of these projects finds to a function."""
    await _count_projects(services, project_ids, _no_pause, on_slots, to_us)


async def _no_pause() -> None:
    """Continue at once, because a caller is waiting."""


async def _count_projects(
    services: Services,
    project_ids: tuple[int, ...] | None,
    pause: Pause,
    on_slots: OnSlots | None = None,
    to_us: int | None = None,
) -> UndoneSlots:
    counter = _Counter(services, pause, on_slots, to_us)
    seen_ids: set[int] = set()
    async for page in _jobs_whose_slots_may_count(services.store, project_ids, pause):
        if len(seen_ids) >= JOBS_MAX or counter.slots_left <= 0:
            return replace(counter.total, is_cut=True)

        # Each slot also counts for a job that one of these starts on success, but the filter can't
        # tell that from its own definition. So follow the chains, one link at a time.
        jobs = page
        while unseen := {job.id: job for job in jobs if job.id not in seen_ids}:
            seen_ids.update(unseen)
            leaders = list(unseen.values())
            await counter.add(leaders)
            jobs = await _followers_of(services.store, leaders)
    return counter.total


async def _jobs_whose_slots_may_count(
    store: DefinitionStore, project_ids: tuple[int, ...] | None, pause: Pause
) -> AsyncIterator[list[Job]]:
    """Yield pages of the jobs whose slots may each count.

    The database does the filtering, so other jobs aren't loaded and don't count towards JOBS_MAX.
    """
    # We don't need the total number of jobs; `most_counted=1` keeps the store from counting them.
    page = Page(limit=PAGE, max_bytes=PAGE_BYTES, most_counted=1)
    async for part in _parts(store, JobFilter(project_ids=project_ids, retired=False)):
        where = replace(part, each_slot_may_count=True)
        while True:
            jobs, _ = await store.list_jobs(where, page)
            await pause()
            if not jobs:
                break
            yield jobs
            where = replace(where, after=jobs[-1].id)


async def _parts(store: DefinitionStore, where: JobFilter) -> AsyncIterator[JobFilter]:
    """Divide the jobs of a filter, so that no query scans all their definitions without a pause."""
    _, count = await store.list_jobs(where, Page(limit=0, most_counted=SEARCHED + 1))
    ahead = Page(limit=1, offset=SEARCHED, most_counted=1)
    while count > SEARCHED:
        # Among the jobs of all projects, because a project's own would be sorted for each part.
        last, _ = await store.list_jobs(JobFilter(after=where.after), ahead)
        if not last:
            break
        yield replace(where, up_to=last[0].id)
        where = replace(where, after=last[0].id)
    yield where


async def _followers_of(store: DefinitionStore, leaders: Sequence[Job]) -> list[Job]:
    """Return the jobs that a success of these starts through ``then``."""
    found = []
    for leader in leaders:
        for link in followers(leader.definition, "succeeded"):
            follower = await find_job(store, leader.project_id, link.job)
            if follower is not None:
                found.append(follower)
    return found


class _Counter:
    """Adds up the slots of jobs, within the bounds."""

    def __init__(
        self,
        services: Services,
        pause: Pause,
        on_slots: OnSlots | None = None,
        to_us: int | None = None,
    ) -> None:
        self.total = UndoneSlots()
        self.slots_left = SLOTS_MAX
        self._services = services
        self._pause = pause
        self._on_slots = on_slots
        self._to_us = to_us

    async def add(self, jobs: Sequence[Job], from_us: int = 0) -> None:
        """Count the slots of those jobs whose slots each count, from a time on."""
        store = self._services.store
        slot_rules = await SlotRules.read(store, jobs)
        counted = [
            job
            for job in jobs
            if slot_rules.has_slot_work(job) and slot_rules.each_slot_counts(job)
        ]
        is_all_done = await store.short_histories([job.id for job in counted]) if counted else {}
        for job in counted:
            if not is_all_done.get(job.id):
                self.total += await self._count(job, from_us)

    async def _count(self, job: Job, from_us: int) -> UndoneSlots:
        # Expanding a schedule uses up a budget of CPU time, which is meant for one request. A count
        # covers many jobs and can outlast its request, so give each job a new budget.
        services = dataclasses.replace(self._services, offload=self._services.background())
        store = services.store
        to_us = services.clock.now_us() if self._to_us is None else self._to_us

        counted = UndoneSlots()
        for _ in range(0, min(JOB_SLOTS_MAX, self.slots_left), PAGE):
            try:
                candidates = await read_candidates(services, [job], from_us, to_us, PAGE)
            except LimitError:  # one costly schedule must not break the views of all jobs
                break
            self.slots_left -= len(candidates.slots)
            # Keep the slots that no retry has done since, and that no user has dismissed.
            slots = await open_slots(store, candidates.slots)
            slots = await without_dismissed(store, slots)
            counted += UndoneSlots.of(slots)
            if self._on_slots is not None:
                self._on_slots(slots)
            await self._pause()
            if candidates.next is None:
                return counted
            from_us = candidates.next.slot_us
        return replace(counted, is_cut=True)
