from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from everbell.domain.errors import StoreUnavailable, StoreUnknownOutcome
from everbell.domain.job import US
from everbell.domain.run import NewRun, RunKey
from everbell.engine.base.loads import Loads
from everbell.engine.results.finisher import Finisher
from everbell.ports.store import Finish, OutputChunk, Verdict
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.virtual.engine_bench import BASE_US, FakeStore, SimClock, make_run, passes, virtually
from support.virtual.small_cluster import DONE, on_small_cluster


def end(number: int) -> Finish:
    run = make_run(slot_us=BASE_US + number)
    return Finish(run=run, state="succeeded", started_us=BASE_US, finished_us=BASE_US)


def finisher(store: FakeStore) -> Finisher:
    clock = SimClock(BASE_US)
    made = Finisher(clock, store, Loads(clock))
    made.start(lambda *_: None)
    return made


def test_flush_waits_for_what_was_taken_before_it_and_not_for_what_comes_after():
    async def scenario():
        store = FakeStore()
        store.slow_s = 0.1
        one = finisher(store)
        one.finish(end(0), lambda _: None)

        async def more():
            for number in range(1, 400):
                one.finish(end(number), lambda _: None)
                await passes(0.05)

        task = asyncio.get_running_loop().create_task(more())
        async with asyncio.timeout(1):
            await one.flush()
        await task
        await one.flush()
        assert len(store.finished) == 400
        assert not one.unstored_jobs()
        await one.stop()

    virtually(scenario())


def test_an_end_stored_after_the_clock_was_corrected_is_not_in_the_future():
    """Its next attempt and the runs that follow wait as long as planned, not for a wrong time."""

    async def scenario():
        store, clock = FakeStore(), SimClock(BASE_US)
        one = Finisher(clock, store, Loads(clock))
        run = make_run()
        ahead_us = BASE_US + 3600 * US
        follower = NewRun(
            key=RunKey(run.key.slot_us, 2, "then1"),
            project_id=1,
            version=1,
            trigger="chain",
            due_us=ahead_us + 5 * US,
        )
        ended = Finish(
            run=run,
            state="failed",
            started_us=BASE_US - US,
            finished_us=ahead_us,
            next_due_us=ahead_us + 2 * US,
            then=(follower,),
        )
        one.finish(ended, lambda _: None)
        one.finish(replace(ended, started_us=ahead_us - US, next_due_us=None), lambda _: None)
        await one.step()
        first, second = store.finished
        assert first.started_us == BASE_US - US
        assert first.finished_us == BASE_US
        assert first.next_due_us == BASE_US + 2 * US
        assert [it.due_us for it in first.then] == [BASE_US + 5 * US]
        assert second.started_us == BASE_US
        assert second.next_due_us is None

    virtually(scenario())


def test_results_survive_an_unavailable_store_and_are_reported_once():
    async def scenario():
        store = FakeStore()
        store.fail = [StoreUnavailable("away"), StoreUnknownOutcome("lost")]
        reported = []
        one = finisher(store)
        one.finish(end(0), reported.append)
        assert one.unstored_jobs() == {1}
        await one.flush()
        assert len(reported) == 1
        assert not one.unstored_jobs()
        await one.stop()

    virtually(scenario())


@pytest.mark.parametrize(
    ("deleted", "said"),
    [(True, "runs whose jobs were deleted: 1-"), (False, "another node took over runs 1-")],
)
@on_small_cluster()
async def test_the_log_says_why_a_result_was_refused(small, deleted, said, caplog):
    caplog.set_level("INFO")

    job = await small.job("a")
    small.script["a", "work"] = [(2, DONE)]
    run = await small.start(job)
    await passes(1)
    if deleted:
        await jobs.delete(small.services, LOCAL, job.id)
    else:
        found = await small.store.get_run(run.key)
        verdict = Verdict(run=found, state="lost", reason="node_died")
        await small.store.recover([verdict], small.clock.now_us())
    await passes(3)
    assert said in caplog.text


def test_an_end_that_is_busy_holds_up_no_other_and_is_stored_later():
    async def scenario():
        store = FakeStore()
        store.locked = {1}
        one = finisher(store)
        reported = []
        one.finish(end(0), reported.append)
        other = replace(make_run(slot_us=BASE_US), key=RunKey(BASE_US, 2))
        one.finish(replace(end(1), run=other), reported.append)
        await one.flush()
        assert [it.run.key.job_id for it in store.finished] == [2]
        assert one.unstored_jobs() == {1}
        assert len(reported) == 1
        await passes(5)
        store.locked = set()
        await one.drain()
        assert not one.unstored_jobs()
        assert one.unstored_jobs() != {1}
        assert len(reported) == 2
        await one.stop()

    virtually(scenario())


def test_a_burst_of_output_is_stored_over_a_slow_link():
    bytes_per_s = 10_000_000 / 8
    timeout_s = 10
    data = bytes(64 * 1024)
    burst = [OutputChunk(end(0).run.key, 1, n * len(data), "out", 0, data) for n in range(640)]
    stored = []

    async def append_output(chunks):
        needed_s = sum(len(chunk.data) for chunk in chunks) / bytes_per_s
        await passes(min(needed_s, timeout_s))
        if needed_s > timeout_s:
            message = "timed out"
            raise StoreUnknownOutcome(message)
        stored.extend(chunk.offset for chunk in chunks)

    async def scenario():
        store = FakeStore()
        store.append_output = append_output
        one = finisher(store)
        one.output(burst)
        one.finish(end(0), lambda _: None)
        await passes(60)
        await one.stop()
        return store.finished

    assert len(virtually(scenario())) == 1
    assert stored == [chunk.offset for chunk in burst]


def test_a_result_is_never_stored_before_its_output():
    async def scenario():
        store, results_before_output = FakeStore(), []

        async def append_output(_):
            await passes(0.1)
            results_before_output.append(len(store.finished))

        store.append_output = append_output
        one = finisher(store)
        for number in range(2):
            one.output([Mock(data=b"x")])
            one.finish(end(number), lambda _: None)
            await passes(0.05)
        await one.flush()
        await one.stop()
        return results_before_output, len(store.finished)

    assert virtually(scenario()) == ([0, 1], 2)
