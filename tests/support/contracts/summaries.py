"""The summaries of expired runs."""

from msgspec.structs import replace

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.summaries import KEPT, summarize
from support.contracts.making import NOW, SEC, add_job, claim, decision, end


async def succeed(store, job, count):
    claims = tuple(claim(NOW + number * SEC) for number in range(count))
    [decided] = await store.decide("n1", [decision(job, claims=claims)], NOW)
    await store.finish([end(run) for run in decided.runs], NOW)


def summary(job_id, slot_us):
    run = Run(key=RunKey(slot_us, job_id), project_id=1, version=2, state="failed", code=3)
    return summarize(replace(run, due_us=4, started_us=5, finished_us=6, reason="expect"), slot_us)


class SummariesContract:
    async def test_summaries_are_added_once_and_deleted(self, store):
        job = await add_job(store)
        first, second, third = [summary(job.id, slot_us) for slot_us in (1, 2, 3)]
        await store.change_summaries([first, second, summary(99, 1)], [])

        await store.change_summaries([second, third], [first.run.key])

        assert await store.read_summaries([job.id, 99]) == {job.id: [third, second]}

    async def test_summaries_are_deleted_with_their_job(self, store):
        job = await add_job(store)
        await store.change_summaries([summary(job.id, 1)], [])

        await store.delete_job(job.id)

        assert await store.read_summaries([job.id]) == {}

    async def test_the_jobs_of_old_runs_come_in_pages(self, store):
        once, often = [await add_job(store, name) for name in "ab"]
        await succeed(store, once, 1)
        await succeed(store, often, 9)

        first = await store.jobs_of_old_runs(NOW + 4 * SEC, 3)
        second = await store.jobs_of_old_runs(NOW + 4 * SEC, 3, first.next_key)

        assert first == ([once.id, often.id], RunKey(NOW + 2 * SEC, often.id))
        assert second == ([often.id], None)

    async def test_a_job_with_enough_newer_runs_needs_no_summaries(self, store):
        rare, frequent, once_rare = [await add_job(store, name) for name in "abc"]
        await succeed(store, rare, KEPT - 1)
        await succeed(store, frequent, KEPT)
        await succeed(store, once_rare, KEPT)
        await store.change_summaries([summary(once_rare.id, 1)], [])

        ids = await store.jobs_to_summarize([rare.id, frequent.id, once_rare.id], NOW, 2 * NOW)

        assert ids == [rare.id, once_rare.id]
