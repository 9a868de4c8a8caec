"""What the store does for the slots that jobs owe."""

import asyncio

from msgspec.structs import replace

from everbell.domain.run import RunKey
from everbell.domain.runs.owed import Dismissal
from everbell.ports.store import RunFilter
from everbell.ports.work import SlotEnd
from support.contracts.making import NOW, SEC, add_job, decision, new_run, unclaimed
from support.contracts.work import ended, failed, retry


class OwedSlotsContract:
    async def test_runs_that_are_not_done_are_read_oldest_first(self, store):
        job = await add_job(store)
        reasons = ("held", "nothing_to_do", "overlap", "backlog")
        unclaimed_slots = [
            unclaimed(NOW + n * SEC, "skipped", reason) for n, reason in enumerate(reasons)
        ]
        await store.decide("n1", [decision(job, unclaimed_slots=tuple(unclaimed_slots))], NOW)
        await failed(store, job, "good", state="succeeded")

        where = RunFilter(without_done=True, oldest_first=True)
        found = await store.runs_of_jobs({job.id: NOW}, where, 2)

        assert [run.reason for run in found[job.id]] == ["held", "overlap"]

    async def test_the_runs_at_a_slot_leave_out_deferred_runs_and_other_jobs(self, store):
        job = await add_job(store)
        other = await add_job(store, "other")
        for new in (
            new_run(job, "r1"),
            new_run(job, "1-ab"),
            new_run(job, "at-0ab"),
            new_run(other),
        ):
            await store.enqueue(new, NOW)

        found = await store.runs_at_slots([RunKey(NOW, job.id), RunKey(NOW, job.id, "r1")])

        assert [run.key.trigger_id for run in found] == ["1-ab", "r1"]

    async def test_only_a_later_run_without_input_that_has_not_failed_counts(self, store):
        names = ("done", "queued", "failed", "input", "earlier")
        jobs = {name: await add_job(store, name) for name in names}
        await failed(store, jobs["done"], "a", "", state="succeeded", finished_us=NOW + 9)
        await store.enqueue(new_run(jobs["queued"]), NOW)
        await failed(store, jobs["failed"], "a", "", finished_us=NOW + 9)
        await failed(store, jobs["input"], "a", state="succeeded", finished_us=NOW + 9)
        await failed(store, jobs["earlier"], "a", "", state="succeeded")

        ends = [SlotEnd(job.id, NOW + 3, NOW + 5, NOW) for job in jobs.values()]

        assert await store.jobs_with_later_run(ends, NOW) == {jobs["done"].id, jobs["queued"].id}

    async def test_a_retry_inherits_the_period_version_of_the_run_that_it_retries(self, store):
        job = await add_job(store)
        slot = RunKey(NOW, job.id)
        backfill = replace(retry(job, "backfill1", slot), period_version=7)
        of_backfill = replace(retry(job, "r1", slot), retried_trigger_id="backfill1")
        of_slot = retry(job, "r2", slot)

        for new in (backfill, of_backfill, of_slot):
            await store.enqueue(new, NOW)

        found = await store.period_versions([backfill.key, of_backfill.key, of_slot.key, slot])
        assert found == {backfill.key: 7, of_backfill.key: 7}

    async def test_only_the_retry_that_was_queued_so_asks_the_check(self, store):
        job = await add_job(store)
        slot = RunKey(NOW, job.id)
        checked = replace(retry(job, "r1", slot), asks_check=True)
        plain = replace(retry(job, "r2", slot), retried_trigger_id="r1")

        await store.retry_slots([checked])
        await store.enqueue(plain, NOW)

        assert await store.asks_check(checked.key)
        assert not await store.asks_check(plain.key)

    async def test_a_slot_gets_one_retry_at_a_time_until_it_is_done(self, store):
        job = await add_job(store)
        slot = RunKey(NOW, job.id)
        retries = [replace(retry(job, f"r{n}", slot), parent="7-1") for n in range(4)]

        assert await store.retry_slots([replace(retries[0], version=9)]) == 0
        assert sum(await asyncio.gather(*(store.retry_slots([new]) for new in retries[:2]))) == 1
        [(_, queued)] = await store.stand_ins([slot])
        assert queued.parent == "7-1"

        await ended(store, queued.key, listing="no")
        assert await store.retry_slots([replace(retries[0], key=queued.key)]) == 0
        assert await store.retry_slots([retries[2]]) == 1

        await ended(store, retries[2].key, "succeeded", "no")
        assert await store.retry_slots([retries[3]]) == 0

    async def test_dismissals_are_stored_once_and_go_with_their_job(self, store):
        job = await add_job(store)
        dismissal = Dismissal(job_id=job.id, first_us=1, last_us=2, at_us=NOW)

        for _ in range(2):
            await store.add_dismissals([dismissal, replace(dismissal, job_id=99)])

        assert await store.list_dismissals([job.id, 99]) == [dismissal]
        await store.delete_job(job.id)
        assert await store.list_dismissals([job.id]) == []
