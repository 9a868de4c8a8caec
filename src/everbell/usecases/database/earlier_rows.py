"""Converts the rows that releases up to 1.2 have stored, so that other code needn't know them.

SQL can't do that, because it takes the secret key, or rules that exist only in Python. It happens
once for a database: at the first start of a node, or when a backup is restored.
"""

import contextlib
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from everbell.core.lookup import all_jobs
from everbell.core.secrets.idempotent_responses import reseal_batch
from everbell.core.work.runs import link_earlier_runs
from everbell.domain import meta_keys
from everbell.domain.cluster.formats import Since
from everbell.domain.database.first_jobs import with_first_leftovers
from everbell.domain.database.stored import is_readable
from everbell.domain.errors import NotFoundError, StoreConflict
from everbell.domain.job import Job
from everbell.domain.secrets.idempotent_responses import PLAIN
from everbell.ports.clock import Clock, Entropy
from everbell.ports.store import DefinitionStore, JobFilter, Store


async def upgrade_earlier_rows(
    store: Store, clock: Clock, keys: Sequence[bytes], entropy: Entropy
) -> None:
    """Convert the rows, unless that is done; call it before any job runs. Raises StoreError.

    The first of ``keys`` encrypts. It is safe to repeat after a crash, or on several nodes at the
    same time.
    """
    if await store.read_current_meta(meta_keys.EARLIER_ROWS_DONE):
        return
    await _store_first_leftovers(store, clock)
    await _store_end_of_history_gap(store)

    # Without its link, a successful retry doesn't count for its failed work, which would be redone.
    await link_earlier_runs(store)

    # The stored responses to requests may contain secret URLs.
    while await reseal_batch(store, keys, entropy, PLAIN):
        continue
    await store.insert_meta(meta_keys.EARLIER_ROWS_DONE, "1")


async def last_job_before_1_0(store: DefinitionStore, changed_jobs: Iterable[Job]) -> int:
    """Return the ``last_id`` for ``with_first_leftovers``, to use in changes of these jobs.

    A file that was written for such a job doesn't mention ``leftovers``. Applying it again must not
    remove that field, or the job would begin to stop its daemons. Raises StoreError.
    """
    if not any(job.definition.leftovers == "stop_group" for job in changed_jobs):
        return 0  # nothing can be removed, so we save the query
    return int(await store.read_meta(meta_keys.JOBS_BEFORE_1_0) or 0)


async def _store_first_leftovers(store: DefinitionStore, clock: Clock) -> None:
    last_id = int(await store.read_current_meta(meta_keys.JOBS_BEFORE_1_0) or 0)
    if not last_id:
        return
    async for job in all_jobs(store, JobFilter()):
        with contextlib.suppress(NotFoundError):  # it was deleted meanwhile
            await _store_leftovers_of(store, clock, job, last_id)


async def _store_leftovers_of(store: DefinitionStore, clock: Clock, job: Job, last_id: int) -> None:
    while is_readable(job):
        definition = with_first_leftovers(job.definition, job, last_id)
        if definition == job.definition:
            return
        try:
            await store.change_job(replace(job, definition=definition), job.version, clock.now_us())
        except StoreConflict:
            job = await store.get_job(job.id)
        else:
            return


async def _store_end_of_history_gap(store: Store) -> None:
    """Store until when nodes of 1.0 or earlier ran, because their rows are deleted after a day.

    Such a node replaced the action of a job without keeping the earlier one, so the history of jobs
    may have gaps up to that time.
    """
    key = meta_keys.NODES_WITHOUT_HISTORY_UNTIL
    stored_us = int(await store.read_current_meta(key) or 0)
    leases_us = [
        node.lease_until_us
        for node in await store.list_nodes()
        if node.format < Since.EARLIER_ACTIONS and not node.is_agent
    ]
    until_us = max(leases_us, default=0)
    if until_us > stored_us:
        await store.overwrite_meta(key, str(until_us))
