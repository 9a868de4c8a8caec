"""Several processes do random things to the same jobs on rqlite, whose leader is killed.

In this *storm*, three processes claim, finish, cancel and recover runs, and change, hold and delete
jobs. ``run_storm`` returns one sentence for each violation of these rules, such as "slot 5 of job 2
was decided twice":

- Each slot is decided exactly once, and no fencing token is given out twice or decreases.
- A job or a shared limit never has more active runs than it allows.
- An acknowledged result is stored, and a run that has ended never changes again.
- A retried run has a record of each earlier attempt, and a deleted job leaves no rows.
- No call raises an unexpected error, and each process completes some work.

``STORM_SECONDS`` says for how long: `STORM_SECONDS=600 pytest --timeout 900 <this file>`.
"""

import asyncio
import os
import re
import time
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
MIDNIGHT = NOW // DAY_US * DAY_US
BETWEEN_KILLS_S = 2.0
DOWN_S = 0.7
# PostgreSQL has the relations `ledger` and `ended_runs`. On rqlite, their rows are in `runs`.
POSTGRES_RELATIONS = (
    "WITH ledger AS (SELECT * FROM runs), ended_runs AS (SELECT * FROM runs"
    " WHERE state NOT IN ('claimed', 'running', 'queued')) "
)


class PostgresStyleReader:
    """Runs the queries that check the rules on rqlite. They are written for PostgreSQL's driver."""

    def __init__(self, store: RqliteStore) -> None:
        self._client = store._client

    @asynccontextmanager
    async def transaction(self, **_: Any) -> AsyncIterator[None]:
        """Do nothing, because rqlite has no transactions across requests."""
        yield

    async def fetch(self, query: str, *values: Any) -> list[tuple[Any, ...]]:
        # Two rules apply only to PostgreSQL: partitions are attached, and no run is in two tables.
        if "pg_inherits" in query or "JOIN ended_runs" in query:
            return []

        query = re.sub(r"\$(\d)", r"?\1", query)  # SQLite writes the parameter $1 as ?1
        query = query.replace("SELECT FROM", "SELECT 1 FROM")  # SQLite needs a column
        query = POSTGRES_RELATIONS + query
        [result] = await self._client.query([[query, *values]], level="strong")
        assert not result.error, (result.error, query)
        return result.rows()


class LeaderKiller:
    """Kills the cluster's leader at intervals, and restarts it after ``DOWN_S``."""

    def __init__(self, cluster: RqliteCluster) -> None:
        self._cluster = cluster
        self._next_kill_s = time.monotonic() + BETWEEN_KILLS_S
        self.kills = 0

    async def kill_if_due(self) -> None:
        if time.monotonic() <= self._next_kill_s:
            return
        leader = await asyncio.to_thread(until, self._cluster.leader, 30, "there is a leader")
        leader.end()
        await asyncio.sleep(DOWN_S)
        leader.start(*self._cluster.options)
        self._next_kill_s = time.monotonic() + BETWEEN_KILLS_S
        self.kills += 1


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 400)
@pytest.mark.parametrize("members", [1, 3])
async def test_random_verbs_at_once_break_nothing(members: int) -> None:
    cluster = await asyncio.to_thread(RqliteCluster, members)
    store = await cluster.open_store(patience_s=30)
    killer = LeaderKiller(cluster)

    try:
        violated_rules = await run_storm(
            cluster.url,
            store,
            con=PostgresStyleReader(store),
            start_us=MIDNIGHT,
            seconds=SECONDS,
            disturb=killer.kill_if_due,
        )
    finally:
        await store.close()
        cluster.close()

    assert violated_rules == []
    assert killer.kills > 0, "the storm ended before the first kill"
