"""Looks up jobs, runs and nodes where one query of the store isn't enough.

Use cases and the engine share these functions. They check no rights, and all raise StoreError.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import aclosing

from msgspec.structs import replace

from everbell.domain.cluster.node import name_scope
from everbell.domain.digits import whole_number
from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.domain.remembered import Topic
from everbell.domain.run import Run
from everbell.ports.needs import NeedsStore
from everbell.ports.store import (
    PAGE_BYTES,
    DefinitionStore,
    JobFilter,
    Page,
    RunFilter,
    RunStore,
    Store,
)


async def find_job(
    store: DefinitionStore, project_id: int, key: str, *, by_name: bool = True
) -> Job | None:
    """Return a project's job by name, id or uuid (in this order); None if there is none."""
    if by_name:
        where = JobFilter(project_ids=(project_id,), name=key)
        named, _ = await store.list_jobs(where, Page(limit=1))
        if named:
            return named[0]
    job_id = whole_number(key)
    try:
        job = await store.get_job(key if job_id is None else job_id)
    except NotFoundError:
        return None
    return job if job.project_id == project_id else None


async def jobs_by_name(
    store: NeedsStore, names: Iterable[tuple[int, str]]
) -> dict[tuple[int, str], Job]:
    """Return the jobs with these project ids and names, with one query."""
    # No job's name has control characters, and PostgreSQL refuses a query with NUL.
    wanted = {(project_id, name) for project_id, name in names if name.isprintable()}
    jobs = await store.named_jobs(sorted(wanted)) if wanted else []
    return {(job.project_id, job.name): job for job in jobs}


async def jobs_by_id(store: DefinitionStore, ids: Iterable[int]) -> dict[int, Job]:
    """Return those of the jobs that exist. Without ids, it makes no query."""
    wanted = sorted(set(ids))
    jobs = await store.get_jobs(wanted) if wanted else []
    return {job.id: job for job in jobs}


async def job_pages(
    store: DefinitionStore, where: JobFilter, limit: int = 1000
) -> AsyncGenerator[list[Job]]:
    """Yield the jobs that match, in order of id, as pages of limited size."""
    size = Page(limit=limit, max_bytes=PAGE_BYTES, most_counted=1)  # the total isn't needed
    while True:
        page, _ = await store.list_jobs(where, size)
        if not page:
            return
        yield page
        where = replace(where, after=page[-1].id)


async def all_jobs(store: DefinitionStore, where: JobFilter) -> AsyncIterator[Job]:
    """Yield all jobs that match, in order of id."""
    # A caller may stop early. The event loop then closes only this generator, not the inner one.
    async with aclosing(job_pages(store, where)) as pages:
        async for page in pages:
            for job in page:
                yield job


async def all_runs(store: RunStore, where: RunFilter, page_rows: int) -> AsyncIterator[Run]:
    """Yield all runs that match, newest first. Each query reads ``page_rows`` of them."""
    before = None
    while True:
        page = await store.list_runs(where, page_rows, before)
        for run in page:
            yield run
        if len(page) < page_rows:
            return
        before = page[-1].key


async def node_names(store: Store, ids: Iterable[str]) -> dict[str, str]:
    """Return the names of nodes by id, also of those among ``ids`` that are gone."""
    names = {node.id: node.name for node in await store.list_nodes()}
    # Runs outlast the row of their node. So the store's table of small facts has the name too, as
    # the key of an entry in a scope that is named after the node's id.
    gone_ids = {node_id for node_id in ids if node_id and node_id not in names}
    id_by_scope = {name_scope(node_id): node_id for node_id in gone_ids}
    if id_by_scope:
        for scope, name, _ in await store.recall(id_by_scope):
            names[id_by_scope[Topic(scope)]] = name
    return names
