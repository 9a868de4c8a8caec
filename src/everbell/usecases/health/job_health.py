"""The jobs that need attention, each with its cause. ``domain.health`` has the rule."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.core.lookup import all_jobs
from everbell.domain.health.health import Problem, last_success
from everbell.domain.job import Job
from everbell.ports.store import PAGE_BYTES, JobFilter, Page, RunFilter, Store
from everbell.usecases.context import Actor, Services, missing
from everbell.usecases.recent import Pause

SHOWN = 100
CURRENT_S = 10.0
"""An older result of a search says nothing about the present."""


class Attention(NamedTuple):
    """How many jobs need attention, and why the first of them do.

    ``problems`` has the most pressing one of each job: stalls first, the longest at the top.
    ``where`` selects all jobs that need attention, also disabled ones whose last run failed.
    ``is_cut``: there were too many suspects to examine, so the counts may be too low.
    """

    total: int
    problems: list[Problem]
    where: JobFilter
    stall_count: int = 0
    is_cut: bool = False

    @property
    def stalls(self) -> list[Problem]:
        """The problems of the jobs whose work is overdue."""
        return [it for it in self.problems if it.is_stall]


async def attention(services: Services, actor: Actor, limit: int = SHOWN) -> Attention | None:
    """Return the actor's jobs that need attention. Raises ForbiddenError.

    Callers share a search, and get its latest result; None = no current one is ready.
    """
    actor.require("read")
    clock = services.clock
    ids = actor.project_ids
    return await services.recent.get(
        clock,
        ("attention", ids, limit),
        lambda _: search(services.store, clock.now_us(), ids, limit),
        max_age_s=CURRENT_S,
    )


async def search(
    store: Store, now_us: int, project_ids: tuple[int, ...] | None = None, limit: int = SHOWN
) -> Attention:
    """Return the jobs of projects (None = all) that need attention. Raises StoreError."""
    examiner = Examiner(store, now_us)
    suspects, rest = await examiner.suspects(project_ids)
    found = {job.id: causes[0] for job in suspects if (causes := await examiner.problems(job))}
    where = JobFilter(project_ids=project_ids, failing=True, also_failing=tuple(found))
    enabled = replace(where, enabled=True, order="attention")
    failing, total = await store.list_jobs(enabled, Page(limit=limit, max_bytes=PAGE_BYTES))
    total += sum(not it.job.enabled for it in found.values())
    stalls = [it for it in found.values() if it.is_stall]
    shown = {it.job.id: it for it in sorted(stalls, key=lambda it: it.since_us)[:limit]}
    for job in failing:
        if job.id not in shown and len(shown) < limit:
            known = [found[job.id]] if job.id in found else await examiner.problems(job)
            shown.update((job.id, it) for it in known[:1])
    return Attention(total, list(shown.values()), where, len(stalls), bool(rest))


async def problems_of(services: Services, actor: Actor, job: Job) -> list[Problem]:
    """Return why a job needs attention. Raises ForbiddenError, NotFoundError."""
    actor.require("read")
    if not actor.sees(job.project_id):
        raise missing("job", job.id)
    return await Examiner(services.store, services.clock.now_us()).problems(job)


async def first_problems(store: Store, jobs: Sequence[Job], now_us: int) -> list[Problem]:
    """Return the most pressing problem of each of the jobs that has one. Raises StoreError."""
    examiner = Examiner(store, now_us)
    suspects, _ = await examiner.suspects(tuple({job.project_id for job in jobs}))
    ids = {job.id for job in suspects}
    chosen = (job for job in jobs if job.id in ids or job.failures or job.quarantined)
    return [all_[0] for job in chosen if (all_ := await examiner.problems(job))]


async def last_successes(services: Services, limit: int) -> dict[int, int]:
    """Return when the first enabled jobs last succeeded, by id; 0 = not within the history.

    Callers share a search, and get its latest result. Raises StoreError.
    """

    async def read(pause: Pause) -> dict[int, int]:
        found: dict[int, int] = {}
        async for job in all_jobs(services.store, JobFilter(enabled=True, without_alerts=True)):
            if len(found) == limit:
                break
            if not job.definition.on_each:
                where = RunFilter(job_id=job.id, states=("succeeded",))
                success = last_success(await services.store.list_runs(where, 2))
                found[job.id] = (success.finished_us or 0) if success else 0
                await pause()
        return found

    return await services.recent.get(services.clock, ("last successes", limit), read) or {}
