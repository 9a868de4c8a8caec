"""The finisher stores the output and the results of a node's runs, in that order, and loses none.

Time is virtual, and starts at `BASE_US`. `US` is one second. Runs belong to job 1 unless a test
says otherwise. The fake store collects results in `finished`, and answers "busy" for the jobs in
`locked`. `unstored_jobs()` has the ids of the jobs whose results still wait in the finisher.
"""

import asyncio
from unittest.mock import Mock

from msgspec.structs import replace

from everbell.domain.errors import StoreUnavailable, StoreUnknownOutcome
from everbell.domain.run import NewRun, RunKey
from everbell.domain.times import US
from everbell.engine.base.loads import Loads
from everbell.engine.results.finisher import Finisher
from everbell.ports.store import Finish, OutputChunk, Verdict
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.virtual.engine_bench import BASE_US, FakeStore, SimClock, make_run, passes, virtually
from support.virtual.scenarios import as_test
from support.virtual.small_cluster import DONE, on_small_cluster


def with_fake_store(scenario):
    """Run an async test in virtual time, with a `FakeStore` as its first argument."""
    return as_test(scenario, lambda test, _: virtually(test(FakeStore())))


def result(number: int) -> Finish:
    """Return the success of a run. Each number stands for another run."""
    run = make_run(slot_us=BASE_US + number)
    return Finish(run=run, state="succeeded", started_us=BASE_US, finished_us=BASE_US)


def ignore(*_) -> None:
    return


def start_finisher(store: FakeStore) -> Finisher:
    clock = SimClock(BASE_US)
    finisher = Finisher(clock, store, Loads(clock))
    finisher.start(on_failure=ignore)
    return finisher


@with_fake_store
async def test_flush_waits_for_earlier_results_but_not_for_later_ones(store):
    store.slow_s = 0.1
    finisher = start_finisher(store)
    finisher.finish(result(0), ignore)

    async def add_results_for_20_seconds():
        for number in range(1, 400):
            finisher.finish(result(number), ignore)
            await passes(0.05)

    later_results = asyncio.create_task(add_results_for_20_seconds())

    # The first flush returns within a second, while later results keep arriving.
    async with asyncio.timeout(1):
        await finisher.flush()
    assert result(0) in store.finished
    assert not later_results.done()

    # A flush after the last result waits for all of them.
    await later_results
    await finisher.flush()
    assert len(store.finished) == 400
    assert not finisher.unstored_jobs()
    await finisher.stop()


@with_fake_store
async def test_results_survive_an_unavailable_store_and_are_reported_once(store):
    store.fail = [StoreUnavailable("away"), StoreUnknownOutcome("lost")]  # the first two writes
    reported = []
    finisher = start_finisher(store)
    finisher.finish(result(0), reported.append)
    assert finisher.unstored_jobs() == {1}

    await finisher.flush()

    assert len(reported) == 1
    assert not finisher.unstored_jobs()
    await finisher.stop()


@with_fake_store
async def test_the_result_of_a_locked_job_delays_no_other_and_is_stored_later(store):
    store.locked = {1}
    finisher = start_finisher(store)
    reported = []
    finisher.finish(result(0), reported.append)
    finisher.finish(replace(result(1), run=make_run(job_id=2)), reported.append)

    # While job 1 is locked, only the result of job 2 is stored.
    await finisher.flush()
    stored_job_ids = [finish.run.key.job_id for finish in store.finished]
    assert stored_job_ids == [2]
    assert finisher.unstored_jobs() == {1}
    assert len(reported) == 1

    # The result of job 1 follows when the lock is gone.
    await passes(5)
    store.locked = set()
    await finisher.drain()
    assert not finisher.unstored_jobs()
    assert len(reported) == 2
    await finisher.stop()


# --- the clock was an hour ahead when an attempt ended, and has been corrected since --------------

TRUE_NOW_US = BASE_US
WRONG_NOW_US = TRUE_NOW_US + 3600 * US


def failure_with_wrong_times() -> Finish:
    """Return a failure whose retry is due 2 s after its end, and a chained run 5 s after it."""
    chained_run = NewRun(
        key=RunKey(BASE_US, 2, "then1"),
        project_id=1,
        version=1,
        trigger="chain",
        due_us=WRONG_NOW_US + 5 * US,
    )
    return Finish(
        run=make_run(),
        state="failed",
        started_us=TRUE_NOW_US - US,
        finished_us=WRONG_NOW_US,
        next_due_us=WRONG_NOW_US + 2 * US,
        then=(chained_run,),
    )


async def store_with_corrected_clock(store: FakeStore, finish: Finish) -> Finish:
    """Return the result as the store receives it."""
    clock = SimClock(TRUE_NOW_US)
    finisher = Finisher(clock, store, Loads(clock))
    finisher.finish(finish, ignore)
    await finisher.step()
    [stored] = store.finished
    return stored


@with_fake_store
async def test_an_end_in_the_future_moves_to_now_and_later_runs_keep_their_delay(store):
    stored = await store_with_corrected_clock(store, failure_with_wrong_times())

    [chained_run] = stored.then
    assert stored.started_us == TRUE_NOW_US - US
    assert stored.finished_us == TRUE_NOW_US
    assert stored.next_due_us == TRUE_NOW_US + 2 * US
    assert chained_run.due_us == TRUE_NOW_US + 5 * US


@with_fake_store
async def test_a_start_in_the_future_moves_to_now_and_no_retry_is_added(store):
    failure = replace(failure_with_wrong_times(), started_us=WRONG_NOW_US - US, next_due_us=None)

    stored = await store_with_corrected_clock(store, failure)

    assert stored.started_us == TRUE_NOW_US
    assert stored.next_due_us is None


# --- the log says why a result was refused --------------------------------------------------------


async def run_in_progress(small):
    """Return a job and its run, which ends in one second."""
    job = await small.job("a")
    small.script["a", "work"] = [(2, DONE)]  # the action takes two seconds
    run = await small.start(job)
    await passes(1)
    return job, run


@on_small_cluster()
async def test_the_log_says_that_the_job_of_a_refused_result_was_deleted(small, caplog):
    caplog.set_level("INFO")
    job, _ = await run_in_progress(small)

    await jobs.delete(small.services, LOCAL, job.id)
    await passes(3)

    assert "runs whose jobs were deleted: 1-" in caplog.text


@on_small_cluster()
async def test_the_log_says_that_the_run_of_a_refused_result_was_taken_over(small, caplog):
    caplog.set_level("INFO")
    _, run = await run_in_progress(small)

    # Do what another node does when it considers this node dead.
    stored_run = await small.store.get_run(run.key)
    verdict = Verdict(run=stored_run, state="lost", reason="node_died")
    await small.store.recover([verdict], small.clock.now_us())
    await passes(3)

    assert "another node took over runs 1-" in caplog.text


# --- output ---------------------------------------------------------------------------------------


@with_fake_store
async def test_a_burst_of_output_is_stored_over_a_slow_link(store):
    # 40 MiB take 34 s at 10 Mbit/s, so a single write would always time out.
    bytes_per_s = 10_000_000 / 8
    timeout_s = 10
    data = bytes(64 * 1024)
    burst = [OutputChunk(result(0).run.key, 1, n * len(data), "out", 0, data) for n in range(640)]
    sent_offsets = [chunk.offset for chunk in burst]
    stored_offsets = []

    async def append_over_slow_link(chunks):
        needed_s = sum(len(chunk.data) for chunk in chunks) / bytes_per_s
        await passes(min(needed_s, timeout_s))
        if needed_s > timeout_s:
            raise StoreUnknownOutcome("timed out")
        stored_offsets.extend(chunk.offset for chunk in chunks)

    store.append_output = append_over_slow_link
    finisher = start_finisher(store)

    finisher.output(burst)
    finisher.finish(result(0), ignore)
    await passes(60)
    await finisher.stop()

    assert len(store.finished) == 1
    assert stored_offsets == sent_offsets


@with_fake_store
async def test_a_result_is_never_stored_before_its_output(store):
    result_counts = []

    async def append_slowly(_):
        await passes(0.1)
        result_counts.append(len(store.finished))

    store.append_output = append_slowly
    finisher = start_finisher(store)

    # The second run ends while the output of the first is still being written.
    for number in range(2):
        finisher.output([Mock(data=b"x")])
        finisher.finish(result(number), ignore)
        await passes(0.05)
    await finisher.flush()
    await finisher.stop()

    results_before_first_output, results_before_second_output = result_counts
    assert results_before_first_output == 0
    assert results_before_second_output == 1
    assert len(store.finished) == 2
