"""Daily jobs stay spread over the nodes for a week, although one of them restarts each day."""

import asyncio
from collections import Counter

import pytest
from msgspec.structs import replace

from everbell.domain.times import US
from everbell.ports.store import RunFilter
from support.virtual.small_cluster import DONE, on_small_cluster

NODES = 3
JOBS = 30
DAYS = 7
RESTARTS = ("after a while", "at once", "killed")
DAY_S = 86_400
PAUSE_S = 200.0
"""Heartbeats and polls are this rare, so that a week takes seconds."""


async def boot(small, slot):
    engine = small.boot(slot).engine
    for service in engine.services():
        service.poll_every(max(service.period_s, PAUSE_S))


async def nightly_counts(small, restart):
    """Return how many runs each node had in each night."""
    cluster = small.cluster
    node = replace(cluster.settings.node, heartbeat=PAUSE_S, lease=3 * PAUSE_S)
    engine = replace(cluster.settings.engine, poll=PAUSE_S)
    cluster.settings = replace(cluster.settings, node=node, engine=engine)
    for slot in range(NODES):
        await boot(small, slot)
    await asyncio.sleep(10 * PAUSE_S)

    first_us = small.clock.now_us()
    for number in range(JOBS):
        await small.job(f"j{number}", schedule="@every 24h")
        small.script[f"j{number}", "work"] = [(60, DONE)]
    await asyncio.sleep(DAY_S / 2)

    nights = []
    for day in range(1, DAYS + 1):
        await asyncio.sleep(DAY_S)
        slots = RunFilter(from_us=first_us + day * DAY_S * US, states=("succeeded",))
        nights.append(Counter(run.node for run in await small.store.list_runs(slots, 1000)))
        slot = day % NODES
        if restart == "killed":
            cluster.crash(cluster.lives[slot], "test")
        else:
            await cluster.stop(cluster.lives[slot], 1)
        if restart != "at once":
            await asyncio.sleep(10 * PAUSE_S)  # the other nodes take its shards
        await boot(small, slot)
    return nights


@pytest.mark.deep
@pytest.mark.parametrize("restart", RESTARTS)
@on_small_cluster(nodes=0)
async def test_no_node_has_much_more_than_its_share_in_any_night(small, restart):
    nights = await nightly_counts(small, restart)

    assert [night.total() for night in nights] == [JOBS] * DAYS
    even_share = JOBS / NODES
    for night in nights[1:]:  # before the first night, no duration is known
        assert max(night.values()) <= 1.25 * even_share
