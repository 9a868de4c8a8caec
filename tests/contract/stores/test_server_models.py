"""PostgreSQL and rqlite answer random calls exactly as SQLite does.

Hypothesis draws sequences of calls from ``support.contracts.model.Model``. They add, change, hold
and delete jobs; claim, queue, finish, cancel and purge runs; and let nodes join, leave and die.

Each call goes to both stores, and must return the same value or raise the same type of error.
After each step, both must also list the same jobs and runs, and have the same next due time. A
failure names the store's method whose answers differ, and prints the steps that led to it.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.stateful import run_state_machine_as_test

from everbell.ports.store import Store
from everbell.stores.postgres import PostgresStore
from support.contracts.model import Model
from support.effort import EFFORT
from support.servers.postgres_server import PostgresServer
from support.servers.rqlite_cluster import RqliteCluster

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300 * EFFORT)]

STEPS_PER_SEQUENCE = 50


def test_postgres_answers_random_calls_like_sqlite(postgres_server: PostgresServer) -> None:
    """The two differ in one documented detail, so each claim here takes runs of only one project.

    Among projects, the one with the oldest queued run goes first. On SQLite and rqlite, that
    includes runs that can't start yet (``RunStore.take_queued``).
    """

    @asynccontextmanager
    async def empty_store() -> AsyncIterator[Store]:
        async with postgres_server.empty_store() as url:
            store = await PostgresStore.open(url)
            yield store
            await store.close()

    assert_same_answers(empty_store, has_same_project_order=False, sequences=8 * EFFORT)


@pytest.mark.parametrize(
    "cluster_fixture", ["rqlite_cluster", "rqlite_three"], ids=["one member", "three members"]
)
def test_rqlite_answers_random_calls_like_sqlite(
    request: pytest.FixtureRequest, cluster_fixture: str
) -> None:
    cluster: RqliteCluster = request.getfixturevalue(cluster_fixture)

    @asynccontextmanager
    async def empty_store() -> AsyncIterator[Store]:
        cluster.empty()
        store = await cluster.open_store()
        yield store
        await store.close()

    assert_same_answers(empty_store, has_same_project_order=True, sequences=2 * EFFORT)


def assert_same_answers(
    empty_store: Callable[[], AbstractAsyncContextManager[Store]],
    *,
    has_same_project_order: bool,
    sequences: int,
) -> None:
    """Run random sequences, each on an empty store and on SQLite; fail if they disagree."""
    # Hypothesis is synchronous, so the model runs each call of the store on this event loop.
    with asyncio.Runner() as runner:
        loop = runner.get_loop()

        class ServerModel(Model):
            orders_projects_like_sqlite = has_same_project_order

            def open(self) -> Store:
                self.database = empty_store()
                return self.wait(self.database.__aenter__())

            def wait(self, call: Awaitable[Any]) -> Any:
                return loop.run_until_complete(call)

            def teardown(self) -> None:
                super().teardown()
                self.wait(self.database.__aexit__(None, None, None))

        run_state_machine_as_test(
            ServerModel,
            settings=settings(
                max_examples=sequences,
                stateful_step_count=STEPS_PER_SEQUENCE,
                deadline=None,
                suppress_health_check=[HealthCheck.too_slow],
            ),
        )
