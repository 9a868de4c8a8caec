"""Reads a list of jobs page by page, so that no job that keeps matching is left out."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.job import Job
from everbell.domain.jobs.order import SortKey, sort_key
from everbell.ports.job_filter import JobFilter, Page
from everbell.ports.store import PAGE_BYTES
from everbell.usecases.context import Actor, Services

UNCOUNTED = "more jobs may match than page.total says; the pages in the order of ids have all"
FINISHED_COUNTED = 2000
"""Whether a job has finished takes a look at its runs, so a count stops after this many."""


def counted(where: JobFilter, page: Page) -> Page:
    """Return a page with the limit for its count that a filter needs."""
    most = page.offset + max(FINISHED_COUNTED, page.limit + 1)
    return replace(page, most_counted=most) if where.finished else page


class JobPage(NamedTuple):
    """Jobs, and the ``total`` from the page's ``after`` on. The next page follows the last key."""

    jobs: list[Job]
    total: int
    keys: list[SortKey]
    is_count_cut: bool


async def read(services: Services, actor: Actor, where: JobFilter, page: Page) -> JobPage:
    """Return a page of the actor's jobs. Raises ForbiddenError."""
    actor.require("read")
    where = replace(where, project_ids=actor.project_ids or where.project_ids)
    by_id, examined_until = where.order == "id", 0
    if where.failing:
        examiner = Examiner(services.store, services.clock.now_us())
        suspects, examined_until = await examiner.suspects(where.project_ids)
        after = page.after_id if by_id else 0
        if 0 < examined_until <= after:
            suspects, examined_until = await examiner.suspects(where.project_ids, after)
        needy = [job.id for job in suspects if job.id > after and await examiner.problems(job)]
        where = replace(where, also_failing=tuple(needy))
    # One job more, because the count is a separate query, and may be outdated.
    wanted = replace(counted(where, page), limit=page.limit + 1, max_bytes=PAGE_BYTES)
    jobs, total = await services.store.list_jobs(where, wanted)
    total = max(total, page.offset + len(jobs)) if jobs else total
    jobs = jobs[: page.limit]
    keys = [sort_key(job, where.order) for job in jobs]
    if examined_until and by_id and not page.offset:
        # The page ends with the examined jobs, and the next page examines more.
        if len(jobs) >= total or (jobs and jobs[-1].id > examined_until):
            jobs, keys = [job for job in jobs if job.id <= examined_until], [(examined_until,)]
        total = max(total, len(jobs) + 1)
    return JobPage(jobs, total, keys, bool(examined_until) or total == wanted.most_counted)
