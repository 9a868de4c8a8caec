"""What the store does for the keys of future runs, and for the bound of their number."""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.domain.errors import NotFoundError
from everbell.domain.run import RunKey
from everbell.domain.times import DAY_US
from everbell.ports.store import RunFilter
from everbell.ports.work import WorkFilter
from support.contracts.making import NOW, SEC, add_job, end, new_run
from support.contracts.work import ended, retry


def later(job, name, at_us=NOW + DAY_US):
    """Return a run that is requested for a time."""
    return replace(new_run(job, due=at_us), key=RunKey(at_us, job.id, f"at-0{name}"))


async def request(store, job, name, key="customer-7", at_us=NOW + DAY_US):
    run, _ = await store.enqueue_keyed(later(job, name, at_us), key, NOW)
    return run


async def queued_keys(store):
    return [run.key for run in await store.list_runs(RunFilter(states=("queued",)), 100)]


async def fail_first_attempt(store, claim):
    """Let a claimed run fail, and wait in the queue for its retry."""
    [failed] = await store.finish([end(claim, state="failed", next_due_us=NOW + 60 * SEC)], NOW)
    await store.hand_back([failed.run], NOW)


async def purge_all(store, before_us):
    while await store.purge(before_us, 2) >= 2:
        pass


class FutureRunsContract:
    async def test_twenty_simultaneous_requests_with_one_key_leave_one_run(self, store):
        job = await add_job(store)

        await asyncio.gather(*(request(store, job, number) for number in range(20)))

        keyed = await store.find_keyed(job.id, "customer-7")
        assert await queued_keys(store) == [keyed.run.key]
        assert (await store.future_bound(job.project_id)).amount == 1

    async def test_a_key_belongs_to_one_job(self, store):
        first = await request(store, await add_job(store), "a")
        second = await request(store, await add_job(store, "other"), "a")

        assert set(await queued_keys(store)) == {first.key, second.key}

    async def test_a_repeated_request_does_not_undo_a_later_one(self, store):
        job = await add_job(store)
        first = await request(store, job, "a")
        moved = await request(store, job, "b")

        repeated = await request(store, job, "a")

        assert repeated.key == first.key
        assert repeated.reason == f"replaced by {moved.id}"
        assert await queued_keys(store) == [moved.key]
        assert await store.own_keys([first.key, moved.key]) == {moved.key: "customer-7"}

    async def test_a_run_that_may_have_started_is_not_replaced(self, store):
        job = await add_job(store)
        first = await request(store, job, "a", at_us=NOW)
        await store.take_queued("n1", NOW, 1)

        _, earlier = await store.enqueue_keyed(later(job, "b"), "customer-7", NOW + 1)

        assert [run.key for run in earlier.continuing] == [first.key]
        assert await store.cancel_flags("n1") == []

    async def test_a_run_that_waits_on_a_node_is_replaced(self, store):
        job = await add_job(store)
        first = await request(store, job, "a", at_us=NOW)
        await store.take_queued("n1", NOW, 1)

        await store.enqueue_keyed(later(job, "b"), "customer-7", NOW + 600 * SEC)

        assert await store.cancel_flags("n1") == [first.key]

    async def test_a_run_that_waits_for_its_retry_is_not_replaced(self, store):
        job = await add_job(store)
        january = await request(store, job, "a", at_us=NOW)
        [claim] = await store.take_queued("n1", NOW, 1)
        await fail_first_attempt(store, claim)

        february = await request(store, job, "b")

        assert set(await queued_keys(store)) == {january.key, february.key}

    async def test_a_withdrawal_ends_the_earlier_run_of_a_key_that_was_moved(self, store):
        job = await add_job(store)
        first = await request(store, job, "a", at_us=NOW)
        [claim] = await store.take_queued("n1", NOW, 1)
        moved = await request(store, job, "b")
        await fail_first_attempt(store, claim)

        _, [work] = await store.withdraw_keys(job.id, ["customer-7"], NOW + SEC)

        assert await queued_keys(store) == []
        assert {run.key for run in work.cancelled} == {first.key, moved.key}

    async def test_a_new_request_dismisses_the_failure_of_its_key(self, store):
        job = await add_job(store)
        failed = await request(store, job, "a", at_us=NOW)
        await ended(store, failed.key)

        _, earlier = await store.enqueue_keyed(later(job, "b"), "customer-7", NOW + SEC)

        assert earlier.is_dismissed
        assert await store.list_failed(WorkFilter(), 10) == []

    async def test_a_withdrawal_cancels_a_retry_and_dismisses_only_its_own_failure(self, store):
        job = await add_job(store)
        failed = await request(store, job, "a", at_us=NOW)
        other = await request(store, job, "b", key="customer-8", at_us=NOW)
        await ended(store, failed.key)
        await ended(store, other.key)
        await store.queue_work([retry(job, "r1t", failed.key)])

        await store.withdraw_keys(job.id, ["customer-7", "unknown"], NOW + SEC)

        assert await queued_keys(store) == []
        assert [work.key for work in await store.list_failed(WorkFilter(), 10)] == [other.key]

    async def test_a_withdrawal_asks_a_node_to_end_a_started_run(self, store):
        job = await add_job(store)
        run = await request(store, job, "a", at_us=NOW)
        await store.take_queued("n1", NOW, 1)

        await store.withdraw_keys(job.id, ["customer-7"], NOW + 1)

        assert await store.cancel_flags("n1") == [run.key]

    async def test_a_prefix_is_plain_text(self, store):
        job = await add_job(store)
        keys = ["a%_", "a%_1", "a%_\U0010ffffz", "ab_1", "a%b", "A%_1", "a%`"]
        for number, key in enumerate(keys):
            await request(store, job, number, key=key)

        assert await store.keys_with_prefix(job.id, "a%_", "", 10) == keys[:3]
        assert await store.keys_with_prefix(job.id, "a%_", "a%_", 1) == ["a%_1"]

    async def test_a_key_lasts_while_its_run_waits(self, store):
        job = await add_job(store)
        run = await request(store, job, "a")

        await purge_all(store, NOW + 400 * DAY_US)

        assert (await store.find_keyed(job.id, "customer-7")).run.key == run.key

    async def test_a_key_expires_with_a_run_that_was_cancelled_by_its_id(self, store):
        job = await add_job(store)
        run = await request(store, job, "a", at_us=NOW + 900 * DAY_US)
        await purge_all(store, NOW + DAY_US)
        await store.request_cancel(run.key, NOW + 31 * DAY_US)

        await purge_all(store, NOW + 32 * DAY_US)

        assert await store.keys_with_prefix(job.id, "c", "", 10) == []

    async def test_the_keys_of_a_job_are_deleted_with_it(self, store):
        job = await add_job(store)
        await request(store, job, "a")

        await store.delete_job(job.id)

        assert await store.keys_with_prefix(job.id, "c", "", 10) == []
        with pytest.raises(NotFoundError):
            await request(store, job, "b")

    async def test_the_bound_follows_requests_and_cancellations(self, store):
        job = await add_job(store)
        for name in "abcc":
            await store.enqueue(later(job, name), NOW)
        await store.enqueue(new_run(job), NOW)
        await request(store, job, "d")

        await store.request_cancel(later(job, "a").key, NOW)
        await store.withdraw_keys(job.id, ["customer-7"], NOW)

        assert await store.future_bound(job.project_id) == (2, 0)

    async def test_a_request_during_an_exact_count_stays_in_the_bound(self, store):
        job = await add_job(store)
        await store.enqueue(later(job, "due", NOW + 1), NOW)
        await store.enqueue(later(job, "a"), NOW)
        count, correction = await store.measure_future_bound(job.project_id, NOW + SEC)
        await store.enqueue(later(job, "b"), NOW + SEC)

        await store.correct_future_bound(job.project_id, correction, NOW + SEC)

        assert count == 1
        assert await store.future_bound(job.project_id) == (2, NOW + SEC)
