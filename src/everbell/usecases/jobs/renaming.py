"""Lets the jobs that refer to a renamed job follow it."""

from __future__ import annotations

import msgspec

from everbell.domain.errors import NotFoundError, StoreConflict
from everbell.domain.job import Job
from everbell.ports.observer import Change
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services
from everbell.usecases.jobs.referrers import referrers, with_new_name
from everbell.usecases.projects import quotas


async def follow_rename(services: Services, actor: Actor, old: Job, name: str) -> None:
    """Give the chains and alerts that named ``old`` its new name. Raises StoreError.

    They refer to the same job as before, so the actor needs no right to change them.
    """
    for found in await referrers(services.store, old):
        current = [found]
        while current and (wanted := with_new_name(current[0], old.name, name)) != current[0]:
            job, now_us = current[0], services.clock.now_us()
            store = audited_store(services, actor, "job.change", job)
            try:
                changed = msgspec.structs.replace(wanted, updated_us=now_us)
                await store.change_job(changed, job.version, now_us)
            except (StoreConflict, NotFoundError):
                current = await services.store.get_jobs([job.id])
                continue
            services.hints.changed(Change(jobs=(job.id,)))
            await quotas.count_bytes(services, actor, [wanted.definition])
            break
