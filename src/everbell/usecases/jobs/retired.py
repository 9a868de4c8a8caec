"""A job that leaves its file is *retired* for seven days, so that a revert brings it back whole.

Nothing of it starts, and lists leave it out. But its name and id still reach it: a program must be
able to cancel a future run, which would otherwise start after the revert.
"""

import logging
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress

from msgspec.structs import replace

from everbell.core.lookup import all_jobs
from everbell.domain.errors import NotFoundError, StoreError
from everbell.domain.job import Job
from everbell.domain.jobs.deleted import KEPT_US
from everbell.ports.store import JobFilter, Page
from everbell.usecases.context import MACHINES, Actor, Services, VersionMismatch
from everbell.usecases.jobs.next_version import ChangeRequest, swap
lazy from everbell.usecases.jobs import jobs

log = logging.getLogger(__name__)

PERIOD_S = 3600
"""How often a node looks for retired jobs whose time is up."""


def list_all(services: Services, project_id: int | None) -> AsyncIterator[Job]:
    """Yield the retired jobs of a project, without their copies; None = of all projects."""
    project_ids = None if project_id is None else (project_id,)
    where = JobFilter(project_ids=project_ids, retired=True, without_copies=True)
    return all_jobs(services.store, where)


async def free_names(services: Services, actor: Actor, names: Iterable[tuple[int, str]]) -> bool:
    """Rename the retired jobs with these project ids and names; return whether there were any.

    The jobs that refer to such a name keep it, and so refer to its next job.
    """

    def apply(job: Job, _now_us: int) -> Job:
        if not job.is_retired:  # it has just returned
            return job
        definition = replace(job.definition, name=f"{job.name:.80}.retired-{job.id}")
        return replace(job, definition=definition)

    named = await services.store.named_jobs(sorted(names))
    holders = [job for job in named if job.is_retired and not job.copy_of]
    for job in holders:
        with suppress(NotFoundError):
            await swap(services, ChangeRequest(actor, "job.change", None), job, apply)
    return bool(holders)


async def delete_with_project(services: Services, actor: Actor, project_id: int) -> None:
    """Delete the retired jobs of a project, unless it has other jobs. Raises as ``jobs.delete``."""
    others = JobFilter(project_ids=(project_id,), retired=False, without_copies=True)
    _, other_count = await services.store.list_jobs(others, Page(limit=0, most_counted=1))
    if other_count:
        return
    async for job in list_all(services, project_id):
        await jobs.delete(services, actor, job.id, job.version, checks_referrers=False)


async def delete_expired(services: Services) -> None:
    """Delete the retired jobs that haven't changed for seven days. Raises StoreError."""
    oldest_us = services.clock.now_us() - KEPT_US
    async for job in list_all(services, None):
        if job.updated_us < oldest_us:
            with suppress(NotFoundError, VersionMismatch):  # another node did it, or it returned
                await jobs.delete(services, MACHINES, job.id, job.version, checks_referrers=False)


async def watch(services: Services) -> None:
    """Delete expired jobs every hour, until cancelled."""
    while True:
        try:
            await delete_expired(services)
        except StoreError as error:
            log.debug("can't delete retired jobs, retrying: %s", error)
        await services.clock.sleep(PERIOD_S)
