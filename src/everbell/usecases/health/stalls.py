"""Finds the stalled jobs: those whose work is overdue, such as a run that no node has taken.

The store first finds *suspects*, the jobs that may have a problem, up to ``JUDGED`` at a time. We
then examine each of them.
"""

from everbell.core.health.health import JUDGED, Examiner
from everbell.domain.health.facts import Problem
from everbell.domain.job import Job
from everbell.ports.store import Store
from everbell.usecases.context import Actor, Services, require_on

SHOWN = 100
"""How many stalled jobs a list has by default."""


async def stalls(
    store: Store, now_us: int, *, project_ids: tuple[int, ...] | None = None, limit: int = SHOWN
) -> list[Problem]:
    """Return up to ``limit`` stalled jobs of projects (None = all), the longest stall first.

    If there are more, those with the lowest ids are returned. Raises StoreError.
    """
    stalled, _ = await stalls_after(store, now_us, 0, project_ids=project_ids, limit=limit)
    return sorted(stalled, key=lambda stall: stall.since_us)


async def stalls_after(
    store: Store,
    now_us: int,
    after: int,
    *,
    project_ids: tuple[int, ...] | None = None,
    limit: int = JUDGED,
) -> tuple[list[Problem], int]:
    """Return stalled jobs with an id above ``after``, and the next ``after``; 0 = no more."""
    examiner = Examiner(store, now_us)
    suspects, after = await examiner.suspects(project_ids, after)
    stalled: list[Problem] = []
    # In groups as large as a default list, so that we needn't examine all suspects to fill one.
    for first in range(0, len(suspects), SHOWN):
        jobs = suspects[first : first + SHOWN]
        for job, problems in zip(jobs, await examiner.problems_of(jobs), strict=True):
            stalled += [problem for problem in problems if problem.is_stall]
            if len(stalled) == limit:
                return stalled, job.id
    return stalled, after


async def stall_of(store: Store, job: Job, now_us: int) -> Problem | None:
    """Return the stall of one job; None = it isn't stalled. Raises StoreError."""
    problems = await Examiner(store, now_us).problems(job)
    return next((problem for problem in problems if problem.is_stall), None)


async def of_job(services: Services, actor: Actor, job: Job) -> Problem | None:
    """Return the stall of a job; None = it isn't stalled."""
    require_on(actor, "read", job)
    return await stall_of(services.store, job, services.clock.now_us())


async def visible(services: Services, actor: Actor, project_id: int | None = None) -> list[Problem]:
    """Return the stalls in the actor's projects, or in one of them."""
    actor.require("read")
    requested_ids = None if project_id is None else (project_id,)
    project_ids = actor.project_ids or requested_ids
    return await stalls(services.store, services.clock.now_us(), project_ids=project_ids)
