"""A job that leaves its file is *retired* for seven days, so that a revert brings it back whole.

Nothing of it starts, and lists leave it out. But its name and id still reach it: a program must be
able to cancel a future run, which would otherwise start after the revert.
"""

import logging
from collections.abc import AsyncIterator
from contextlib import suppress

from everbell.core.lookup import all_jobs
from everbell.domain.errors import NotFoundError, StoreError
from everbell.domain.job import Job
from everbell.domain.jobs.deleted import KEPT_US
from everbell.ports.store import JobFilter
from everbell.usecases.context import MACHINES, Services, VersionMismatch
from everbell.usecases.jobs import jobs

log = logging.getLogger(__name__)

PERIOD_S = 3600
"""How often a node looks for retired jobs whose time is up."""


def list_all(services: Services, project_id: int | None) -> AsyncIterator[Job]:
    """Yield the retired jobs of a project, without their copies; None = of all projects."""
    project_ids = None if project_id is None else (project_id,)
    where = JobFilter(project_ids=project_ids, retired=True, without_copies=True)
    return all_jobs(services.store, where)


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
