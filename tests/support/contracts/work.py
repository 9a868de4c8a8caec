"""Links between runs, failed work, and pending reports."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from everbell.domain.job import NotifyAction
from everbell.domain.ledger.decision import ReplacementRun, UndecidedSlots
from everbell.domain.run import RunKey
from everbell.domain.runs.work import PASSED_OVER, FailedCount
from everbell.ports.health import PendingReport
from everbell.ports.store import JobFilter, Page, Verdict
from everbell.ports.work import WorkFilter, WorkPosition
from support.contracts.making import NOW, SEC, add_job, decision, end, hold, new_run, unclaimed

ALL = WorkFilter()
ONCE = "@at 2027-01-15T08:00:00Z"
INPUT = '{"data":"é"}'


async def ended(store, key, state="failed", listing="yes", **values):
    [run] = await store.take_queued("n1", NOW + SEC, 1, [key])
    finish = end(run, state=state, listing=listing, **values)
    assert (await store.finish([finish], NOW))[0].outcome == "stored"
    return finish


async def failed(store, job, name, given=INPUT, work=None, **values):
    run = await store.enqueue(replace(new_run(job, name), input=given, work=work), NOW)
    await ended(store, run.key, **values)
    return run.key


def retry(job, name, work):
    return replace(new_run(job, name, trigger="retry"), work=work)


async def listed(store, where=ALL, limit=10, after=None):
    return [work.key.trigger_id for work in await store.list_failed(where, limit, after)]


def only_slot(job, slot, **values):
    return replace(decision(job, unclaimed_slots=(slot,), **values), next_slot_us=None)


async def passed_over(store, reason, lists=True):
    """Return a one-time job whose slot was missed, or skipped for this reason."""
    job = await add_job(store, schedule=ONCE, overlap="allow")
    slot = unclaimed(NOW, "missed" if reason == "misfire" else "skipped", reason)
    await store.decide("n1", [only_slot(job, slot, is_failed_work=lists)], NOW)
    return job


async def is_finished(store, job):
    found, _ = await store.list_jobs(JobFilter(finished=True), Page(limit=9))
    return job.id in {it.id for it in found}


class WorkContract:
    async def test_every_way_to_fail_lists_the_work_and_filters_find_it(self, store):
        job, other = await add_job(store), await add_job(store, "other")
        first = await failed(store, job, "a", listing="with_input")
        await failed(store, job, "b", "", state="timed_out", started_us=None, finished_us=NOW + 5)
        await failed(store, job, "plain", "", listing="with_input")
        await failed(store, job, "unwanted", listing="no")
        await failed(store, job, "good", state="succeeded")
        await store.enqueue(new_run(other, "c"), NOW)
        [run] = await store.take_queued("n1", NOW, 1)
        await store.finish([end(replace(run, attempt=7), state="failed", listing="yes")], NOW)
        assert await listed(store) == ["a", "b"]
        await store.recover([Verdict(run=run, state="lost", reason="", listing="yes")], NOW + 9)
        assert await listed(store) == ["a", "b", "c"]
        assert await listed(store, ALL, 1, WorkPosition(NOW + 2, first)) == ["b"]
        for where, names in (
            (WorkFilter(job_ids=(other.id,), project_ids=(job.project_id,)), ["c"]),
            (WorkFilter(project_ids=()), []),
            (WorkFilter(from_us=NOW + 5, to_us=NOW + 5), ["b"]),
            (WorkFilter(keys=(first, first), to_us=NOW + 9), ["a"]),
        ):
            assert await listed(store, where) == names
            assert await store.count_failed(where) == FailedCount(failed=len(names))
        await store.delete_job(job.id)
        assert await store.count_failed(ALL) == FailedCount(failed=1)

    async def test_work_is_retried_once_until_it_is_done(self, store):
        job = await add_job(store)
        work = await failed(store, job, "a")
        assert await store.retry_failed([replace(retry(job, "r0m", work), version=9)]) == 0
        calls = [store.retry_failed([retry(job, f"r{number}m", work)]) for number in range(4)]
        assert sum(await asyncio.gather(*calls)) == 1
        [(_, run)] = await store.stand_ins([work])
        assert await store.read_links([run.key, work]) == [(run.key, work)]
        assert await store.read_input(run.key) == INPUT
        assert await store.count_failed(ALL) == FailedCount(retrying=1)

        await ended(store, run.key, finished_us=NOW + 50)
        [again] = await store.list_failed(ALL, 10)
        assert again.key == work
        assert again.run.key == run.key
        assert again.failed_us == NOW + 2
        assert again.is_retrying is False
        assert again.input_bytes == len(INPUT.encode())
        cancelled, last = retry(job, "r5m", work), retry(job, "r6m", work)
        assert await store.retry_failed([cancelled]) == 1
        await store.request_cancel(cancelled.key, NOW)
        assert await store.retry_failed([last]) == 1
        await ended(store, last.key, "succeeded", "no")
        assert await store.retry_failed([retry(job, "r7m", work)]) == 0
        assert await store.settled_work(10) == {work: True}
        await store.forget_work([work])

        await failed(store, job, "r8m", work=work)
        await failed(store, job, "r9m", work=await failed(store, job, "b", state="succeeded"))
        assert await store.count_failed(ALL) == FailedCount()
        assert await store.settled_work(10) == {}

    async def test_dismissed_work_only_returns_when_it_is_requested_again(self, store):
        job = await add_job(store)
        work = (await store.enqueue(new_run(job, "a"), NOW)).key
        finish = await ended(store, work)
        assert [await store.dismiss_failed([work], NOW) for _ in range(2)] == [1, 0]
        await store.finish([finish], NOW)
        assert await store.retry_failed([retry(job, "r1m", work)]) == 0
        earlier = await failed(store, job, "b", listing="no")
        assert await store.add_failures([(work, "yes"), (earlier, "with_input")]) == 1
        assert await listed(store) == ["b"]
        await failed(store, job, "r2m", "", work, listing="with_input")
        assert await listed(store) == ["a", "b"]

    async def test_a_dismissal_outlasts_the_failure_of_an_earlier_retry(self, store):
        job = await add_job(store)
        work = await failed(store, job, "a")
        await store.retry_failed([again := retry(job, "r1m", work)])
        await store.dismiss_failed([work], NOW)
        await store.enqueue(again, NOW)  # a request that is repeated
        await ended(store, again.key)
        assert await store.count_failed(ALL) == FailedCount()

    @pytest.mark.parametrize("lists", [True, False])
    @pytest.mark.parametrize("reason", ["misfire", *PASSED_OVER, "nothing_to_do"])
    async def test_a_slot_that_never_ran_is_listed_and_not_finished(self, store, reason, lists):
        job = await passed_over(store, reason, lists=lists)
        is_undone = reason != "nothing_to_do"
        assert await listed(store) == ([""] if is_undone and lists else [])
        assert await is_finished(store, job) != is_undone
        slot = RunKey(NOW, job.id)
        assert await store.add_failures([(slot, "yes")]) == (is_undone and not lists)
        await store.dismiss_failed([slot], NOW)
        assert await is_finished(store, job)

    async def test_a_release_lists_the_queued_slots_of_one_time_jobs(self, store):
        once, often = await add_job(store, "once", schedule=ONCE), await add_job(store, "often")
        for job in (once, often):
            await store.decide("n1", [only_slot(job, unclaimed(NOW, "queued"))], NOW)
        held = await store.add_hold(replace(hold(), created_us=NOW - SEC))
        await store.release(held.id, "skip", NOW + SEC)
        found = [work.key.job_id for work in await store.list_failed(ALL, 9)]
        assert found == [once.id]

    async def test_only_a_plain_manual_run_after_a_slot_makes_it_good(self, store):
        job = await passed_over(store, "held")
        await failed(store, job, "early", "", state="succeeded", finished_us=NOW - 1)
        await failed(store, job, "given", state="succeeded")
        await failed(store, job, "at-0a", "", state="succeeded")
        await failed(store, job, "r1t", "", state="succeeded")
        await failed(store, job, "fails", "", listing="with_input")
        assert await store.count_failed(ALL) == FailedCount(failed=1)
        manual = await store.enqueue(new_run(job, "plain"), NOW)
        assert await store.count_failed(ALL) == FailedCount(retrying=1)
        await ended(store, manual.key, "succeeded", "no")
        await self._is_closed(store, job)
        assert await is_finished(store, job)

    async def test_a_later_slot_makes_a_slot_good_but_no_other_work(self, store):
        job = await passed_over(store, "misfire")
        other = await failed(store, job, "given")
        moved = replace(await store.get_job(job.id), next_slot_us=NOW + SEC)
        job = await store.change_job(moved, job.version, NOW)
        assert await listed(store) == ["given"]
        await store.decide("n1", [only_slot(job, unclaimed(NOW + SEC, "queued"))], NOW)
        assert await store.dismiss_failed([other], NOW) == 1
        await self._is_closed(store, job)

    async def _is_closed(self, store, job):
        slot = RunKey(NOW, job.id)
        assert await store.count_failed(ALL) == FailedCount()
        assert (await store.settled_work(9))[slot]
        await store.forget_work([slot])
        assert await store.add_failures([(slot, "yes")]) == 0

    @pytest.mark.parametrize("is_dismissed_first", [True, False])
    async def test_a_dismissed_job_is_finished_beyond_its_history(self, store, is_dismissed_first):
        job = await add_job(store, schedule=ONCE)
        await store.decide("n1", [only_slot(job, unclaimed(NOW, "queued"))], NOW)
        slot = RunKey(NOW, job.id)
        await ended(store, slot, failures="count")
        if is_dismissed_first:
            await store.dismiss_failed([slot], NOW)
        await store.purge(NOW + SEC, 100)
        for _ in range(2):
            await store.forget_work([slot])
        assert await store.settled_work(9) == {slot: False}
        assert await is_finished(store, job) == is_dismissed_first
        assert await store.dismiss_expired(ALL) == (not is_dismissed_first)
        assert await is_finished(store, job)

    async def test_work_that_leaves_the_history_is_counted_until_it_is_dismissed(self, store):
        job = await add_job(store)
        keys = [await failed(store, job, name) for name in "abcd"]
        second_try = await failed(store, job, "r1m", work=keys[0])
        await store.dismiss_failed([keys[2]], NOW)
        await store.retry_failed([retry(job, "r2m", keys[3])])
        await store.purge(NOW + SEC, 100)
        assert await store.read_links([second_try]) == []
        assert await store.settled_work(2) == dict.fromkeys(keys[:2], True)
        assert await store.settled_work(9, keys[1]) == {keys[2]: True, keys[3]: False}
        await asyncio.gather(store.forget_work(keys[:1]), store.forget_work(keys))
        assert await store.count_failed(ALL) == FailedCount(retrying=1, expired=2)
        assert await store.list_expired(WorkFilter(job_ids=(job.id,)), 10) == [(job.id, 2)]
        for where in (WorkFilter(project_ids=(99,)), WorkFilter(from_us=0)):
            assert await store.dismiss_expired(where) == 0
        assert [await store.dismiss_expired(ALL) for _ in range(2)] == [2, 0]

    async def test_a_replacement_is_linked_and_an_earlier_retry_can_be(self, store):
        job = await add_job(store)
        instead = ReplacementRun(at_us=NOW - SEC, trigger_id=f"i{NOW}", reason="")
        moved = UndecidedSlots(
            cursor_us=NOW, unclaimed_slots=(unclaimed(NOW, "skipped"),), instead=instead
        )
        job = await store.change_job(job, job.version, NOW, moved)
        [(_, run)] = await store.stand_ins([RunKey(NOW, job.id)])
        assert run.key.slot_us == NOW - SEC

        work = await failed(store, job, "a")
        earlier = await failed(store, job, "r1m", state="succeeded")
        for beside, keys in ((None, [earlier]), ([work], [earlier]), ([run.key], [])):
            assert [run.key for run in await store.unlinked_runs(beside, 10)] == keys
        await store.add_links({earlier: work, RunKey(NOW, 99, "r2m"): work})
        assert await store.unlinked_runs(None, 10) == []
        assert await listed(store) == []

    async def test_a_report_only_moves_or_ends_if_it_is_unchanged(self, store):
        alert, job = await add_job(store, "alert"), await add_job(store)
        old = PendingReport(alert.id, job.id, "missed", NOW, 1, NOW)
        new = replace(old, event="failure")
        for report in (old, new, replace(old, job_id=99)):
            await store.add_report(report)
        await store.end_reports([old])
        assert await store.pending_reports(alert.id, 10) == [new]
        assert await store.pending_reports(alert.id, 10, job.id) == []
        moves = [store.move_reports([new], NOW + 1, 2, NOW + 3) for _ in range(2)]
        assert sorted(await asyncio.gather(*moves)) == [[], [job.id]]
        await store.end_reports([PendingReport(alert.id, job.id, "failure", NOW + 1, 2, NOW + 3)])
        assert await store.pending_reports(alert.id, 10) == []

    async def test_a_test_message_passes_the_messages_that_wait(self, store):
        alert = await add_job(store, "alert", action=NotifyAction(to=("ops@example.com",)))
        for name in ("1-first", "1-rest"):
            await store.enqueue(new_run(alert, name, trigger="chain"), NOW)
        await store.enqueue(replace(new_run(alert, "text"), input=INPUT), NOW)
        assert len(await store.take_queued("n1", NOW, 10)) == 1
        test = await store.enqueue(new_run(alert, "test", due=NOW - 1), NOW)
        assert [run.key for run in await store.take_queued("n1", NOW, 10)] == [test.key]
