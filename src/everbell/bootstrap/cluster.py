"""Runs the part of a cluster's database that belongs to this node (``cluster.members``)."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from everbell.bootstrap.storage import rqlite_client
from everbell.config.loader import Loaded
from everbell.config.schema import Settings
from everbell.config.secrets import Secrets
from everbell.domain.cluster.node import LIVING
from everbell.domain.errors import ConfigError, StoreError
from everbell.ports.clock import Clock
from everbell.ports.cluster import ClusterStore
from everbell.system import SystemClock
from everbell.telemetry.signals import catch_signals
lazy from everbell.stores.rqlite import RqliteStore, server, versions
lazy from everbell.stores.rqlite.server import Server

POLL_S = 0.1
ANSWER_S = 2.0
LEAVE_S = 5.0
"""How much longer than ``execution.shutdown_grace`` and ``kill_grace`` to wait for other nodes."""


@contextlib.asynccontextmanager
async def cluster_server(
    loaded: Loaded, secrets: Secrets, stop: asyncio.Event
) -> AsyncIterator[bool]:
    """Start this node's rqlite, if it belongs to a cluster, and stop it at the end.

    Yields True when the cluster has a leader, or False if ``stop`` was set before.
    """
    settings = loaded.settings
    home = Path(loaded.directory)
    if not settings.cluster.members:
        yield True
        return

    clock = SystemClock()
    server = Server(
        settings.cluster,
        home,
        clock,
        name=settings.node.name,
        port=int(settings.database.url.rpartition(":")[2]),
        password=secrets.of_cluster("login").hex(),
        authority=secrets.of_cluster("authority"),
    )
    client = rqlite_client(settings, home)

    async def time_of_stop() -> float:
        await stop.wait()
        return clock.monotonic()

    stopped = asyncio.create_task(time_of_stop())
    try:
        await server.start()
        ready = asyncio.create_task(server.wait_for_leader(client))
        done, _ = await asyncio.wait([ready, stopped], return_when=asyncio.FIRST_COMPLETED)
        ready.cancel()
        for task in done:
            task.result()
        has_leader = not stop.is_set()
        yield has_leader
        if has_leader and stopped.done():
            store = RqliteStore(client, has_members=True)
            await _wait_for_stopping_nodes(store, settings, clock, stopped.result())
    finally:
        stopped.cancel()
        await client.close()
        await server.stop()


async def _wait_for_stopping_nodes(
    store: ClusterStore, settings: Settings, clock: Clock, stopped_s: float
) -> None:
    """Wait for nodes that shut down together with this one: they need a majority to store results.

    A node shows that it is shutting down with its next heartbeat.
    """
    shown_s = stopped_s + settings.node.heartbeat * 1.5
    execution = settings.execution
    until_s = stopped_s + execution.shutdown_grace + execution.kill_grace + LEAVE_S
    with contextlib.suppress(StoreError, TimeoutError):
        while clock.monotonic() < until_s:
            async with asyncio.timeout(ANSWER_S):
                nodes = await store.list_nodes()
            now_us = clock.now_us()
            awaited_nodes = [
                node for node in nodes if node.state in LIVING and node.lease_until_us > now_us
            ]
            # Until `shown_s`, any living node may be stopping without having shown it yet. Later,
            # wait only for those that have. A "draining" node with a reason isn't one of them: a
            # person has drained it, or it is finishing its runs after a restart.
            if clock.monotonic() > shown_s:
                awaited_nodes = [
                    node for node in awaited_nodes if node.state == "draining" and not node.reason
                ]
            if not awaited_nodes:
                return
            await clock.sleep(POLL_S)


async def serve_database(loaded: Loaded, secrets: Secrets, ready: Callable[[], None]) -> None:
    """Run only this node's rqlite until a signal stops it; call ``ready`` when it has a leader."""
    stop = asyncio.Event()
    catch_signals(stop)
    async with cluster_server(loaded, secrets, stop) as has_leader:
        if has_leader:
            ready()
            await stop.wait()


async def require_safe_program(loaded: Loaded) -> None:
    """Raise ConfigError if this node's rqlite is missing, or its version is risky to use."""
    program = server.find_program(loaded.settings.cluster.program, Path(loaded.directory))
    version = await server.read_version(program)
    if risk := versions.warning(version):
        number = ".".join(map(str, version))
        raise ConfigError(f"{program} ({number}) {risk}", hint=versions.INSTALL)
