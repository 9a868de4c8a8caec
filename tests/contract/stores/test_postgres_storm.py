"""Several processes do random things to the same jobs; what must hold is looked at from outside.

``STORM_SECONDS`` says for how long: `STORM_SECONDS=600 pytest --timeout 900 <this file>`.
"""

import os
import random

import asyncpg
import pytest

from everbell.stores.postgres import PostgresStore
from support.contracts.storm import DAY_US
from support.contracts.storm_run import run_storm
from support.servers.postgres_server import PostgresServer

SECONDS = float(os.environ.get("STORM_SECONDS", "6"))
END_ONE = (
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database()"
    " AND application_name LIKE 'everbell storm%' ORDER BY random() LIMIT 1"
)
TODAY = "SELECT floor(extract(epoch FROM now()) / 86400)::bigint"


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 80)
async def test_random_verbs_at_once_break_nothing(postgres_server: PostgresServer) -> None:
    url = postgres_server.url(postgres_server.new_database())
    store = await PostgresStore.open(url)
    con = await asyncpg.connect(url, server_settings={"search_path": "everbell"})
    # So that what is decided ahead crosses days which have no partition yet.
    start_us = (await con.fetchval(TODAY) - 20) * DAY_US
    dice = random.Random(1)

    async def disturb() -> None:
        if dice.random() < 0.3:
            await con.execute(END_ONE)

    assert await run_storm(url, store, con, start_us, SECONDS, disturb) == []
    left = "SELECT count(*) FROM runs WHERE state NOT IN ('claimed', 'running', 'queued')"
    assert await con.fetchval(left) == 0
    deadlocks = "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()"
    lost = await con.fetchval(deadlocks)
    await con.close()
    await store.close()
    # Each stops its nodes for a second: locks are taken in one order.
    assert lost <= 1 + SECONDS / 20
