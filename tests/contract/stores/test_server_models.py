"""Random operations: PostgreSQL and rqlite answer as the oracle in memory does."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.stateful import run_state_machine_as_test

from everbell.ports.store import Store
from everbell.stores.postgres import PostgresStore
from support.contracts.model import Model, OracleOfSqlite
from support.effort import EFFORT
from support.servers.postgres_server import PostgresServer
from support.servers.rqlite_cluster import RqliteCluster


@pytest.mark.slow
@pytest.mark.timeout(300 * EFFORT)
@pytest.mark.parametrize("engine", ["postgres_server", "rqlite_cluster", "rqlite_three"])
def test_random_verbs(request: pytest.FixtureRequest, engine: str) -> None:
    opened = _postgres if engine == "postgres_server" else _rqlite
    server = request.getfixturevalue(engine)
    with asyncio.Runner() as runner:
        loop = runner.get_loop()

        class ServerModel(Model):
            oracle = Model.oracle if opened is _postgres else OracleOfSqlite

            def open(self) -> Store:
                self.database = opened(server)
                return loop.run_until_complete(self.database.__aenter__())

            def wait(self, call: Awaitable[Any]) -> Any:
                return loop.run_until_complete(call)

            def teardown(self) -> None:
                super().teardown()
                loop.run_until_complete(self.database.__aexit__(None, None, None))

        run_state_machine_as_test(
            ServerModel,
            settings=settings(
                max_examples=(8 if opened is _postgres else 2) * EFFORT,
                stateful_step_count=50,
                deadline=None,
                suppress_health_check=[HealthCheck.too_slow],
            ),
        )


@asynccontextmanager
async def _postgres(server: PostgresServer) -> AsyncIterator[Store]:
    async with server.empty_store() as url:
        store = await PostgresStore.open(url)
        yield store
        await store.close()


@asynccontextmanager
async def _rqlite(cluster: RqliteCluster) -> AsyncIterator[Store]:
    cluster.empty()
    store = await cluster.open_store()
    yield store
    await store.close()
