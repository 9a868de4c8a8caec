"""The part of an upgrade from the first release that SQL can't do, because it needs a node."""

from __future__ import annotations

import contextlib
import logging

from msgspec.structs import replace

from everbell.compat.earlier.jobs import DONE_KEY, JOBS_KEY, with_directory
from everbell.core.lookup import all_jobs
from everbell.domain.database.stored import is_readable
from everbell.domain.errors import NotFoundError, StoreConflict
from everbell.domain.job import Job
from everbell.domain.secrets.references import escaped, names_in
from everbell.ports.clock import Clock
from everbell.ports.store import JobFilter, Store

log = logging.getLogger(__name__)


async def convert_first_jobs(store: Store, clock: Clock, directory: str) -> None:
    """Keep the jobs of the first release doing what they did; call it before any job runs.

    Commands get ``directory`` as their own, and text like ``${secret.NAME}`` is escaped. It happens
    once for a database, and is safe to repeat after a crash, or on several nodes at the same time.
    Raises StoreError.
    """
    last = await store.meta(JOBS_KEY)
    if not last or await store.meta(DONE_KEY):
        return
    count = 0
    async for job in all_jobs(store, JobFilter()):
        if job.id > int(last):
            break
        with contextlib.suppress(NotFoundError):
            count += await _convert(store, clock, job, directory)
    await store.meta(DONE_KEY, "1")
    if count:
        log.warning("upgraded jobs of the first release: %d; commands run in %s", count, directory)


async def _convert(store: Store, clock: Clock, job: Job, directory: str) -> bool:
    while is_readable(job):
        definition = with_directory(job.definition, directory)
        names = names_in(definition)
        # If its secrets exist, a command has changed the job since the upgrade.
        if not names or len(await store.read_secrets(job.project_id, names)) < len(names):
            definition = escaped(definition)
        if definition == job.definition:
            break
        now_us = clock.now_us()
        try:
            await store.change_job(replace(job, definition=definition), job.version, now_us)
        except StoreConflict:
            job = await store.get_job(job.id)
        else:
            return True
    return False
