"""The meter of the tests of costs charges work to the call that has caused it."""

import asyncio

from everbell.stores.postgres import presence
from support.contracts.making import NOW, node
from support.costs.metered import MeteredPostgres

REPORT_INTERVAL_S = 1.0
"""Unless it is forced, a session of PostgreSQL reports its work at most this often."""


async def test_calls_on_the_connections_of_heartbeats_and_presence(postgres_server, monkeypatch):
    monkeypatch.setattr(presence, "GRACE_S", 0.0)  # `declare_dead` uses its connection at once
    store = await MeteredPostgres.open(postgres_server.url(postgres_server.migrated_database()))

    async def cost_of_a_read():
        store.take_costs()
        await store.change_counter()
        return store.take_costs()

    try:
        await cost_of_a_read()  # the first one also plans the query
        cost_alone = await cost_of_a_read()

        for _ in range(10):
            await store.heartbeat(node())
            assert store.take_costs()["heartbeat"] > 0
            await store.declare_dead(NOW)
            assert store.take_costs()["declare_dead"] > 0

        await asyncio.sleep(REPORT_INTERVAL_S)
        await store.heartbeat(node())
        assert await cost_of_a_read() == cost_alone
    finally:
        await store.close()
