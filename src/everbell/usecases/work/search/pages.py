"""Reads one page of the slots that ``everbell failed`` handles.

A slot is *undone* if it failed or was missed, and still needs a run. If two nightly jobs failed on
Monday and Tuesday, *each* slot of ``export`` with ``--misfire all`` counts, but only the *latest*
of a plain ``sync``. Slots that a user has dismissed aren't listed.

Jobs are connected in two ways. A *leader's* success starts its *follower* (``then``). And a job can
wait for the slots of other jobs (``needs``), which then have to be retried with it.

Pages go through the jobs by id, and through the slots of each job from the oldest. The work for a
page is limited, so a page can be empty although another follows.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.work.slots import SlotRules
from everbell.domain.job import Job
from everbell.domain.run import RunKey
from everbell.domain.work.slots import EARLIER, UndoneSlot
from everbell.ports.store import PAGE_BYTES, JobFilter, Page, Store
from everbell.usecases.context import Services
from everbell.usecases.work.search.candidates import Position, read_candidates
from everbell.usecases.work.search.known_slots import KnownSlots
from everbell.usecases.work.search.needs import NeedGraph, is_first_try
from everbell.usecases.work.search.scope import Scope, with_dependents
from everbell.usecases.work.search.states import (
    open_latest_slots,
    open_pass_slots,
    open_slots,
    without_dismissed,
)

JOBS_MAX = 500
HISTORIES_MAX = 25
"""How many jobs one page reads, and of how many it searches a long history."""


class SlotPage(NamedTuple):
    """Undone slots, oldest first, and where the next page begins; None = this was the last."""

    slots: list[UndoneSlot]
    next: Position | None


async def read_page(
    services: Services, scope: Scope, start: Position, limit: int, include: Collection[str]
) -> SlotPage:
    """Return up to ``limit`` undone slots, and also the further slots that those need.

    A slot's ``obstacle`` says why a retry would leave it out. ``include`` has the user's
    ``--include`` values, which waive some obstacles.
    """
    store = services.store
    jobs, end = await _read_jobs(store, scope, start)
    slot_rules = await SlotRules.read(store, jobs)
    reader = _PageReader(services, scope, slot_rules, include)
    own = await reader.own_slots(list(filter(slot_rules.has_slot_work, jobs)), start, limit)
    slots = await reader.with_needed(await reader.without_restarted(own.slots))
    return SlotPage(sorted(slots, key=lambda slot: slot.key), own.next or end)


async def finished_jobs(
    store: Store, scope: Scope, start: Position, end: Position | None
) -> list[Job]:
    """Return the selected jobs whose last page is the one between two positions."""
    jobs, _ = await _read_jobs(store, scope, start)
    return [job for job in jobs if scope.selects_job(job.id) if end is None or job.id < end.job_id]


async def _read_jobs(
    store: Store, scope: Scope, start: Position
) -> tuple[list[Job], Position | None]:
    """Return the jobs of a page, and the position after them; None = there are no more.

    If the user has named jobs, this adds the jobs that need them, whose slots may be blocked.
    """
    limit = 1 if start.slot_us else JOBS_MAX  # a job with many slots continues alone
    if scope.job_ids is None:
        where = JobFilter(
            project_ids=scope.project_ids, after=max(start.job_id - 1, 0), retired=False
        )
        page = Page(limit=limit, max_bytes=PAGE_BYTES, most_counted=limit + 1)
        jobs, total = await store.list_jobs(where, page)
    else:
        remaining = [
            job
            for job in await with_dependents(store, scope.job_ids)
            if job.id >= start.job_id
            if scope.project_ids is None or job.project_id in scope.project_ids
        ]
        jobs = remaining[:limit]
        total = len(remaining)
    return jobs, Position(jobs[-1].id + 1) if total > len(jobs) else None


class _PageReader:
    """The steps of ``read_page``."""

    def __init__(
        self, services: Services, scope: Scope, slot_rules: SlotRules, include: Collection[str]
    ) -> None:
        self._services = services
        self._store = services.store
        self._scope = scope
        self._slot_rules = slot_rules
        self._include = include

    def _each_slot_counts(self, job: Job) -> bool:
        """Return whether each slot of a job counts, as it does with ``--include earlier``."""
        is_requested = EARLIER in self._include and self._scope.selects_job(job.id)
        return is_requested or self._slot_rules.each_slot_counts(job)

    async def own_slots(self, jobs: Sequence[Job], start: Position, limit: int) -> SlotPage:
        """Return the slots of these jobs that are undone or under way, ignoring ``needs``."""
        scope = self._scope

        # First the jobs whose slots each count, whose history has to be searched.
        counted = {job.id: job for job in jobs if self._each_slot_counts(job)}
        with_each, unsearched = await self._to_search(list(counted.values()))
        is_continued = bool(jobs) and jobs[0].id == start.job_id
        from_us = max(scope.from_us, start.slot_us if is_continued else 0)
        # With `--until 02:00`, a slot at 03:00 may be blocked by the selected one at 02:00. So
        # search on until the time when the command began; `with_needed` drops the unrelated slots.
        has_needs = any(job.definition.needs for job in with_each)
        to_us = scope.began_us if has_needs else scope.to_us
        candidates, end = await read_candidates(self._services, with_each, from_us, to_us, limit)
        end = end or unsearched

        # Add the jobs whose latest slot alone counts, as far as that search has come.
        others = [job for job in jobs if job.id not in counted]
        reached = [job for job in others if end is None or job.id < end.job_id]
        slots = await without_dismissed(self._store, await open_slots(self._store, candidates))
        slots += [slot for slot in await self._latest_slots(reached) if _position(slot) >= start]

        # Cut the page at the limit. A cursor can't point between the runs of one job at one slot.
        positions = sorted(set(map(_position, slots)))
        if len(positions) > limit:
            end = positions[limit]
            slots = [slot for slot in slots if _position(slot) < end]
        return SlotPage(slots, end)

    async def _to_search(self, jobs: Sequence[Job]) -> tuple[list[Job], Position | None]:
        """Return the jobs whose history this page searches, and the first that it doesn't reach."""
        is_all_done = await self._store.short_histories([job.id for job in jobs]) if jobs else {}
        long_ids = [job.id for job in jobs if job.id not in is_all_done]
        end = Position(long_ids[HISTORIES_MAX]) if len(long_ids) > HISTORIES_MAX else None
        reached = [job for job in jobs if end is None or job.id < end.job_id]
        return [job for job in reached if not is_all_done.get(job.id)], end

    async def without_restarted(self, slots: Sequence[UndoneSlot]) -> list[UndoneSlot]:
        """Leave out a follower's latest slot if a leader's later slot starts the job anyway.

        Say that the follower failed on Monday, and its leader on Tuesday. Retrying the leader
        starts the follower again, so retrying Monday's run too would do the work twice.
        """
        leaders_by_follower = {
            slot.key: self._slot_rules.leaders(slot.job)
            for slot in slots
            if slot.run.parent and not self._each_slot_counts(slot.job)
        }
        leaders = {job.id: job for jobs in leaders_by_follower.values() for job in jobs}
        latest = await self._latest_slots(
            list(filter(self._slot_rules.has_slot_work, leaders.values()))
        )
        graph = await NeedGraph.read(self._store, latest)
        # The slot of each leader that is going to run, whether it is under way or about to be
        # retried.
        coming_us = {
            slot.job.id: slot.key.slot_us
            for slot in latest
            if slot.is_under_way or self._scope.selects(slot.key)
            if graph.obstacle(slot, self._include) is None
        }

        def is_restarted(key: RunKey) -> bool:
            its_leaders = leaders_by_follower.get(key, [])
            return any(coming_us.get(job.id, 0) > key.slot_us for job in its_leaders)

        return [slot for slot in slots if not is_restarted(slot.key)]

    async def with_needed(self, own_slots: Sequence[UndoneSlot]) -> list[UndoneSlot]:
        """Return the selected slots, those that wait for them, and those that all of them need."""
        graph = await NeedGraph.read(self._store, own_slots)
        slots: dict[RunKey, UndoneSlot] = {}
        needed: dict[RunKey, UndoneSlot] = {}
        selected = [
            slot
            for slot in own_slots
            if self._scope.selects(slot.key) or graph.follows(slot, self._scope)
        ]
        obstacles = graph.joint_obstacles(selected, self._include)

        for slot in selected:
            obstacle = obstacles[slot.key]
            slots[slot.key] = replace(slot, obstacle=obstacle)
            # A needed slot only runs for the sake of another, so it inherits that one's obstacle.
            # If several need it, one without an obstacle is enough for it to run.
            _itself, *needed_slots = graph.upstream(slot)
            for other in needed_slots:
                if obstacle is None or other.key not in needed:
                    needed[other.key] = replace(other, obstacle=obstacle)

        further = [slot for slot in needed.values() if slot.key not in slots]
        further = await self._without_other_pages(further, graph)
        # A slot whose first run is unfinished hasn't failed. We only kept it to find what it needs.
        return [slot for slot in (*slots.values(), *further) if not is_first_try(slot)]

    async def _without_other_pages(
        self, needed: Sequence[UndoneSlot], graph: NeedGraph
    ) -> list[UndoneSlot]:
        """Leave out the needed slots that their own job's page has, so that none counts twice."""
        scope = self._scope
        selected = [
            slot for slot in needed if scope.selects(slot.key) or graph.follows(slot, scope)
        ]
        jobs = {slot.job.id: slot.job for slot in selected}
        elsewhere = {slot.key for slot in await self._latest_slots(list(jobs.values()))}
        elsewhere.update(slot.key for slot in selected if self._each_slot_counts(slot.job))
        return [slot for slot in needed if slot.key not in elsewhere]

    async def _latest_slots(self, jobs: Sequence[Job]) -> list[UndoneSlot]:
        """Return the undone or running slots of the jobs whose slots don't each count.

        Those are their latest slots, and those that a person has backfilled or repeated.
        """
        with_latest = [job for job in jobs if not self._each_slot_counts(job)]
        latest = await open_latest_slots(self._store, with_latest, self._services.clock.now_us())
        requested = await open_pass_slots(self._store, with_latest)
        slots = {slot.key: slot for slot in (*requested, *latest)}
        if not slots:
            return []
        known = await KnownSlots.read(self._store, ())
        listed = [slot for slot in slots.values() if known.has(slot.key, slot.run)]
        return await without_dismissed(self._store, sorted(listed, key=_position))


def _position(slot: UndoneSlot) -> Position:
    return Position(slot.job.id, slot.key.slot_us)
