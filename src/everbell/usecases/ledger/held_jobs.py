"""Reads the jobs that holds pause. Callers check rights; all functions raise StoreError."""

from collections.abc import Iterable

from everbell.core.lookup import jobs_by_id
from everbell.domain.holds import Hold
from everbell.domain.job import Job
from everbell.ports.store import DefinitionStore, JobFilter, Page

CHECKED_MAX = 200
"""The jobs that are checked: those whose slots have waited longest."""


async def first_jobs(store: DefinitionStore, hold: Hold) -> list[Job]:
    """Return up to ``CHECKED_MAX`` jobs in the scope of a hold."""
    if hold.scope == "job":
        jobs = await store.get_jobs([hold.target_id])
        if jobs and jobs[0].definition.on_each:
            jobs, _ = await store.list_jobs(JobFilter(copy_of=hold.target_id), Page(CHECKED_MAX))
    else:
        project_ids = None if hold.scope == "all" else (hold.target_id,)
        where = JobFilter(project_ids=project_ids, enabled=True, order="next")
        jobs, _ = await store.list_jobs(where, Page(CHECKED_MAX))
    return jobs


async def target_jobs(store: DefinitionStore, holds: Iterable[Hold]) -> dict[int, Job]:
    """Return the jobs that are the targets of active or planned holds, by id, with one query."""
    return await jobs_by_id(store, (hold.target_id for hold in holds if hold.scope == "job"))
