"""Whole nodes on virtual time: a queue whose blocked runs take many calls to read."""

import pytest

from everbell.engine.running.queued_runs import SCAN_PAUSE_FACTOR
from everbell.stores.sqlite import SqliteStore
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import on_small_cluster

CALLS_IN_SCAN = 50
CALL_S = 0.005
SCAN_S = CALLS_IN_SCAN * CALL_S


def lengthen_queue(small, monkeypatch) -> list[int]:
    """Let only the last call of each traversal reach the queued runs; return all calls."""
    calls = []
    proxy = small.cluster.lives[0].store
    take_queued = proxy.take_queued
    monkeypatch.setattr(SqliteStore, "is_queue_searched", True)  # so that `take_part` can set it

    async def take_part(*arguments, **named):
        await passes(CALL_S)
        calls.append(len(calls) + 1)
        small.store.is_queue_searched = len(calls) % CALLS_IN_SCAN == 0
        return await take_queued(*arguments, **named) if small.store.is_queue_searched else []

    proxy.take_queued = take_part
    return calls


@on_small_cluster()
async def test_a_search_continues_at_once_until_it_reaches_the_end(small, monkeypatch):
    job = await small.job("a")
    lengthen_queue(small, monkeypatch)
    await small.start(job)
    await passes(2 * SCAN_S)
    assert small.calls == [("a", "work", 1)]


@on_small_cluster()
async def test_a_queue_that_stays_blocked_takes_a_small_part_of_the_time(small, monkeypatch):
    job = await small.job("a", overlap="queue")
    small.script["a", "work"] = [(600, None)]
    for _ in range(2):
        await small.start(job)
    await passes(1)
    calls = lengthen_queue(small, monkeypatch)
    await passes(30)

    assert len(calls) * CALL_S / 30 == pytest.approx(1 / (1 + SCAN_PAUSE_FACTOR), abs=0.1)
