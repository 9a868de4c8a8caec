"""Deletes the histories of removed jobs, after all of those jobs have stopped.

A long history takes many seconds. A job that waited for it would run beside its replacement.
"""

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from everbell.domain.errors import StoreError, UserError
from everbell.ports.store import DefinitionStore

log = logging.getLogger(__name__)


@asynccontextmanager
async def deleted_afterwards(store: DefinitionStore) -> AsyncIterator[list[int]]:
    """Yield a list for the ids of deleted jobs, and delete their histories when the block ends.

    After a cancellation or an error of the database, retention deletes them instead.
    """
    job_ids: list[int] = []
    try:
        yield job_ids
    except UserError:  # one job was refused, but those before it are gone
        await _delete(store, job_ids)
        raise
    await _delete(store, job_ids)


async def _delete(store: DefinitionStore, job_ids: list[int]) -> None:
    try:
        for job_id in job_ids:
            await store.delete_history(job_id)
    except StoreError as error:
        # The jobs are deleted, so the caller must continue as after a success.
        log.warning("retention will delete the remaining runs of deleted jobs: %s", error)
