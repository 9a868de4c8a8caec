"""Concurrent requests share calls, and a flood of them leaves room for others."""

import asyncio
from unittest.mock import AsyncMock, Mock, call

import pytest

from everbell.core.batching import Batches, batching, together
from everbell.core.batching.batches import BATCH_MAX
from everbell.core.batching.throttle import CALLS_OF_METHOD_MAX
from everbell.domain.errors import StoreUnavailable
from everbell.domain.run import RunKey
from everbell.ports.store import RunFilter
from everbell.stores.sqlite import SqliteStore
from support.contracts.making import NOW, add_job, claimed


class Doubler:
    """Answers once ``may_answer`` is set. The number 0 makes its call fail."""

    def __init__(self):
        self.calls = []
        self.has_begun = asyncio.Event()
        self.may_answer = asyncio.Event()
        self.batches = Batches(self._double)

    async def _double(self, numbers):
        self.calls.append(numbers)
        self.has_begun.set()
        await self.may_answer.wait()
        if 0 in numbers:
            raise StoreUnavailable("down")
        return [2 * number for number in numbers]

    async def begin(self, *numbers):
        tasks = [asyncio.create_task(self.batches.ask(number)) for number in numbers]
        await self.has_begun.wait()
        return tasks


async def test_requests_during_a_call_share_the_next_one():
    doubler = Doubler()
    first = await doubler.begin(1)
    later = await doubler.begin(1, 2)

    doubler.may_answer.set()

    assert await asyncio.gather(*first, *later) == [2, 2, 4]
    assert doubler.calls == [[1], [1, 2]]


async def test_an_error_reaches_only_the_requests_of_its_call():
    doubler = Doubler()
    failing = await doubler.begin(0, 1)
    [later] = await doubler.begin(2)

    doubler.may_answer.set()

    for task in failing:
        with pytest.raises(StoreUnavailable):
            await task
    assert await later == 4


async def test_a_cancelled_request_does_not_cancel_the_others():
    doubler = Doubler()
    cancelled, other = await doubler.begin(1, 2)

    cancelled.cancel()
    doubler.may_answer.set()

    assert await other == 4


async def test_results_keep_their_order_over_several_batches():
    doubler = Doubler()
    doubler.may_answer.set()
    numbers = range(1, BATCH_MAX + 3)

    results = await together(map(doubler.batches.ask, numbers))

    assert results == [2 * number for number in numbers]
    assert list(map(len, doubler.calls)) == [BATCH_MAX, 2]


async def test_a_flood_of_one_method_leaves_turns_for_another():
    class SlowVersions:
        reads = 0

        async def job_versions(self):
            self.reads += 1
            await has_answered.wait()

        async def list_holds(self):
            return []

    has_answered = asyncio.Event()
    slow = SlowVersions()
    store = batching(slow)
    flood = asyncio.gather(*(store.job_versions() for _ in range(100)))

    assert await store.list_holds() == []

    assert slow.reads == CALLS_OF_METHOD_MAX
    has_answered.set()
    await flood


async def test_concurrent_lists_with_the_oldest_run_first_each_begin_at_their_own_slot():
    store = SqliteStore.in_memory()
    job = await add_job(store, overlap="allow")
    runs = [await claimed(store, job) for _ in range(3)]
    shared = batching(store)

    def first_run_from(run):
        where = RunFilter(job_id=job.id, from_us=run.key.slot_us, future=None, oldest_first=True)
        return shared.list_runs(where, 1)

    answers = await asyncio.gather(*map(first_run_from, runs))

    assert answers == [[run] for run in runs]


async def test_the_attempts_of_concurrent_callers_are_read_together():
    store = Mock(attempts_of_runs=AsyncMock(return_value={}))
    shared = batching(store)
    keys = [RunKey(NOW, job_id) for job_id in (1, 2, 3)]

    await together(map(shared.attempts, keys))

    assert store.attempts_of_runs.await_args_list == [call(keys)]


async def test_the_last_releases_before_the_same_time_are_read_together():
    store = Mock(last_releases_us=AsyncMock(return_value={}))
    shared = batching(store)

    await asyncio.gather(
        shared.last_release_us(1, NOW),
        shared.last_release_us(2, NOW + 1),
        shared.last_release_us(3, NOW),
    )

    assert store.last_releases_us.await_args_list == [call([1, 3], NOW), call([2], NOW + 1)]
