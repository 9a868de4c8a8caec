"""Prepares a restored database for its nodes."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterable
from typing import TYPE_CHECKING, cast

from everbell.bootstrap.storage import open_checked
from everbell.config.loader import Loaded
from everbell.config.secrets import Secrets
from everbell.domain.errors import ConflictError
from everbell.ports.store import Store
from everbell.stores.restoring import Restarts as Restarts  # noqa: PLC0414
from everbell.telemetry.clock import SystemClock
from everbell.usecases.database.restoring import skip_until
from everbell.usecases.health.doctor import is_alive

if TYPE_CHECKING:
    from everbell.stores.postgres import PostgresStore

_POLL_S = 0.2


@contextlib.asynccontextmanager
async def _opened(loaded: Loaded, secrets: Secrets) -> AsyncIterator[Store]:
    store = await open_checked(loaded, secrets)
    try:
        yield store
    finally:
        await store.close()


async def skip_jobs(loaded: Loaded, secrets: Secrets, job_ids: Iterable[int]) -> None:
    """Keep jobs from repeating or catching up any run. Raises StoreError."""
    async with _opened(loaded, secrets) as store:
        for job in await store.get_jobs(sorted(job_ids)):
            await skip_until(store, job, SystemClock().now_us())


async def examine_postgres(loaded: Loaded, secrets: Secrets) -> Restarts:
    """Return what would start. Raises ConfigError (the key), ConflictError if a node is running."""
    async with _opened(loaded, secrets) as store:
        await _refuse_nodes(store)
        return await cast("PostgresStore", store).restarts(SystemClock().now_us())


async def settle_postgres(loaded: Loaded, secrets: Secrets) -> None:
    """Raise tokens and ids, and end the nodes of the backup. Raises as ``examine_postgres``."""
    async with _opened(loaded, secrets) as store:
        await _refuse_nodes(store)
        await cast("PostgresStore", store).settle_restored()


async def _refuse_nodes(store: Store) -> None:
    """Wait until all leases have ended, as those in a fresh backup do, unless one is renewed."""
    clock, first = SystemClock(), dict[str, int]()
    while nodes := [
        node
        for node in await store.list_nodes()
        if is_alive(node, clock.now_us()) and not node.is_agent
    ]:
        for node in nodes:
            if first.setdefault(node.id, node.heartbeat_us) != node.heartbeat_us:
                message = f"node {node.name} is using the database"
                raise ConflictError(message, hint="stop every node with `everbell stop`")
        await clock.sleep(_POLL_S)
