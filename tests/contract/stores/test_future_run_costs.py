"""A request for a future run costs the same, however many runs wait."""

from contextlib import suppress
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from everbell.config.schema import Settings
from everbell.domain.errors import LimitError
from everbell.domain.times import DAY_US
from everbell.system import SystemEntropy
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.runs import future_runs, keyed_runs
from support.contracts.future_runs import request
from support.contracts.making import NOW, add_job
from support.costs.metered import MeteredPostgres, MeteredSqlite

FEW = 20
MANY = 1000


async def cost_of_requests(store, job, max_runs, now_us):
    """Return the work of requests, moves and cancellations, after the first request has counted."""
    settings = replace(Settings(), api=replace(Settings().api, max_future_runs=max_runs))

    def services():  # new for each call, as in a command without a node
        clock = Mock(now_us=lambda: now_us)
        entropy = SystemEntropy()
        return Services(store, clock, entropy, settings, secret_key=b"k" * 32)

    async def run_at(own_key):
        with suppress(LimitError):
            await future_runs.run_at(services(), LOCAL, job, NOW + DAY_US, own_key=own_key)

    await run_at(None)
    store.take_costs()
    for own_key in (None, None, "new", "new", "customer-1"):
        await run_at(own_key)
    moved = await keyed_runs.find(services(), LOCAL, job, "customer-1")
    await keyed_runs.keys_of(services(), [moved])
    await keyed_runs.cancel_prefix(services(), LOCAL, job, "new")
    return store.take_costs()


async def check_costs(store, room):
    job = await add_job(store)
    costs = []
    try:
        for first, waiting in ((0, FEW), (FEW, MANY)):
            for number in range(first, waiting):
                await request(store, job, number, key=f"customer-{number}")
            now_us = NOW + len(costs) * DAY_US // 4
            costs.append(await cost_of_requests(store, job, waiting + room, now_us))
    finally:
        await store.close()

    among_few, among_many = costs
    assert "measure_future_bound" not in among_many
    assert among_many.total() < among_few.total() * 1.5, costs


ROOMS = pytest.mark.parametrize("room", [0, 2, 100_000], ids=["at limit", "near", "far below"])


@ROOMS
async def test_on_sqlite(tmp_path, room):
    await check_costs(await MeteredSqlite.open(tmp_path / "everbell.db"), room)


async def test_on_postgres(postgres_server):
    url = postgres_server.url(postgres_server.migrated_database())
    await check_costs(await MeteredPostgres.open(url), room=2)
