"""Several processes do random things to the same jobs on rqlite, whose leader is killed.

``STORM_SECONDS`` says for how long: `STORM_SECONDS=600 pytest --timeout 900 <this file>`.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from everbell.stores.rqlite import RqliteStore
from support.contracts.making import NOW
from support.contracts.storm import DAY_US
from support.contracts.storm_run import run_storm
from support.processes.nodes import until
from support.servers.rqlite_cluster import RqliteCluster

pytestmark = pytest.mark.requires("rqlite")

SECONDS = float(os.environ.get("STORM_SECONDS", "6"))
KILL_S = 2.0
DOWN_S = 0.7
TABLES = (
    "WITH ledger AS (SELECT * FROM runs), ended_runs AS (SELECT * FROM runs"
    " WHERE state NOT IN ('claimed', 'running', 'queued')) "
)


class Connection:
    """Reads the database with the queries for PostgreSQL."""

    def __init__(self, store: RqliteStore) -> None:
        self._client = store._client

    @asynccontextmanager
    async def transaction(self, **_: Any) -> AsyncIterator[None]:
        yield

    async def fetch(self, query: str, *values: Any) -> list[tuple[Any, ...]]:
        if "pg_inherits" in query or "JOIN ended_runs" in query:
            return []  # there are no partitions, and all runs are in one table
        query = TABLES + re.sub(r"\$(\d)", r"?\1", query).replace("SELECT FROM", "SELECT 1 FROM")
        [found] = await self._client.query([[query, *values]], level="strong")
        assert not found.error, (found.error, query)
        return found.rows()


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 400)
@pytest.mark.parametrize("size", [1, 3])
async def test_random_verbs_at_once_break_nothing(size: int) -> None:
    cluster = await asyncio.to_thread(RqliteCluster, size)
    store = await cluster.open_store(patience_s=30)
    loop = asyncio.get_running_loop()
    next_kill, kills = loop.time() + KILL_S, 0

    async def disturb() -> None:
        nonlocal next_kill, kills
        if loop.time() > next_kill:
            leader = await asyncio.to_thread(until, cluster.leader, 30, "there is a leader")
            leader.end()
            await asyncio.sleep(DOWN_S)
            leader.start(*cluster.options)
            next_kill, kills = loop.time() + KILL_S, kills + 1

    try:
        start_us = NOW // DAY_US * DAY_US
        connection = Connection(store)
        faults = await run_storm(cluster.url, store, connection, start_us, SECONDS, disturb)
    finally:
        await store.close()
        cluster.close()
    assert faults == []
    assert kills
