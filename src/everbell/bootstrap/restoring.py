"""Prepares a restored database for its nodes."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Collection
from dataclasses import replace
from typing import TYPE_CHECKING, cast

from everbell.bootstrap.standalone import open_services
from everbell.bootstrap.storage import open_checked, open_read_only
from everbell.config.loader import Loaded
from everbell.config.secrets import Secrets
from everbell.domain import meta_keys
from everbell.domain.database.upgrade import Announce
from everbell.domain.errors import ConfigError, ConflictError, StoreError
from everbell.ports.cluster import ClusterStore
from everbell.ports.store import Store
from everbell.stores.restoring import Restarts as Restarts  # noqa: PLC0414
from everbell.telemetry.clock import SystemClock
from everbell.usecases.database import restoring
from everbell.usecases.health.doctor import is_alive

if TYPE_CHECKING:
    from everbell.stores.postgres import PostgresStore

_POLL_S = 0.2


@contextlib.asynccontextmanager
async def _opened(
    loaded: Loaded, secrets: Secrets, upgrade: Announce | None = None
) -> AsyncIterator[Store]:
    store = await open_checked(loaded, secrets, upgrade=upgrade)
    try:
        yield store
    finally:
        await store.close()


async def prepare(
    loaded: Loaded,
    secrets: Secrets,
    skipped_ids: Collection[int],
    *,
    held: bool,
    warn: Callable[[str], None],
) -> None:
    """Apply ``--skip`` and ``--hold`` of a restore, so that work isn't repeated. Raises StoreError.

    The jobs in ``skipped_ids`` don't catch up what they seem to have missed since the backup.
    """
    async with open_services(loaded, secrets) as services:
        await restoring.prepare(replace(services, warn=warn), skipped_ids, held=held)


async def commands_on_agents(loaded: Loaded) -> list[restoring.AgentCommand]:
    """Return what agents run for the database that is replaced, if that can still be read."""
    try:
        async with open_read_only(loaded) as store:
            return await restoring.commands_on_agents(store)
    except (StoreError, ConfigError):
        return []  # a damaged database is the usual reason for a restore


async def ids_by_key(loaded: Loaded, keys: Collection[str]) -> dict[str, list[int]]:
    """Return the jobs that each name, id or uuid can mean. Raises StoreError."""
    if not keys:
        return {}  # opening the backup of an older version would copy it
    async with open_read_only(loaded) as store:
        return {key: await restoring.ids_with_key(store, key) for key in keys}


async def stored_key(loaded: Loaded) -> str | None:
    """Return the secret key that a database keeps for a Django project. Raises StoreError."""
    async with open_read_only(loaded) as store:
        return await store.read_current_meta(meta_keys.SECRET_KEY)


async def examine_postgres(loaded: Loaded, secrets: Secrets) -> Restarts:
    """Return the jobs that a node would start in a database that ``pg_restore`` has filled.

    Raises ConfigError (the key), ConflictError if a node is running.
    """
    async with _opened(loaded, secrets) as store:
        await _refuse_nodes(store)
        return await cast("PostgresStore", store).restarts(SystemClock().now_us())


async def recover_postgres(loaded: Loaded, secrets: Secrets, upgrade: Announce) -> None:
    """Upgrade the restored tables, and mark the nodes of the backup as ended.

    Ids and fencing tokens jump ahead, past any that were issued after the backup.
    Raises as ``examine_postgres``.
    """
    async with _opened(loaded, secrets, upgrade) as store:
        await _refuse_nodes(store)
        await cast("PostgresStore", store).settle_restored()


async def _refuse_nodes(store: ClusterStore) -> None:
    """Raise ConflictError if a node is using the database.

    A fresh backup has leases that haven't expired yet, so its nodes look alive. To tell, we wait:
    a real node renews its heartbeat, and the other leases run out.
    """
    clock = SystemClock()
    first_heartbeats: dict[str, int] = {}
    while True:
        nodes = await store.list_nodes()
        alive = [node for node in nodes if is_alive(node, clock.now_us()) and not node.is_agent]
        if not alive:
            return
        for node in alive:
            first_heartbeat_us = first_heartbeats.setdefault(node.id, node.heartbeat_us)
            if node.heartbeat_us != first_heartbeat_us:
                message = f"node {node.name} is using the database"
                raise ConflictError(message, hint="stop every node with `everbell stop`")
        await clock.sleep(_POLL_S)
