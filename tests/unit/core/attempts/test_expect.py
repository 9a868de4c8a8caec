"""Whole nodes on virtual time: where `expect` meets needs, chains and health."""

from everbell.core.health.health import Examiner
from everbell.domain.jobs.policies import Expect, Needs, OnFailure, Retry, Then
from everbell.domain.run import Outcome
from everbell.usecases.context import LOCAL
from everbell.usecases.runs import runs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import CHECK, DONE, on_small_cluster

TEN_SECONDS = Expect(min_duration_s=10)


@on_small_cluster()
async def test_a_broken_rule_is_a_failure_for_everything_but_retries(small):
    small.script["dump", "check"] = [(15, DONE)]
    small.script["dump", "work"] = [(1, DONE), (11, DONE)]
    once = {"schedule": "@every 5s", "repeat": False}
    after = [await small.job(name) for name in ("on-failure", "on-success")]
    then = (Then(job="on-failure", on="failure"), Then(job="on-success"))
    dump = await small.job(
        "dump", expect=TEN_SECONDS, check=CHECK, retry=Retry(max=3), then=then, **once
    )
    report = await small.job("report", needs=Needs(jobs=("dump",)), **once)
    await passes(30)
    [failed], [waiting] = await small.rows(dump), await small.rows(report)
    assert failed.state == "failed"
    assert failed.reason == "expect"
    assert failed.attempt == 1
    assert failed.error == "exit code 0, but it took 1 s, less than 10 s"
    assert waiting.state == "queued"
    assert waiting.reason == "needs"
    assert [len(await small.rows(it)) for it in after] == [1, 0]
    dump = await small.store.get_job(dump.id)
    [problem] = await Examiner(small.store, small.clock.now_us()).problems(dump)
    assert problem.run.id == failed.id

    await runs.retry(small.services, LOCAL, failed.id)
    assert [it.state for it in await small.ended(report)] == ["succeeded"]


@on_small_cluster()
async def test_a_good_code_resets_the_failures_that_lead_to_parking(small):
    harmless = Outcome(state="failed", code=24, error="exit code 24")
    small.script["a", "work"] = [(1, DONE), (11, harmless), (1, DONE), (1, harmless)]
    expect = Expect(codes=(0, 24), min_duration_s=10)
    job = await small.job("a", expect=expect, on_failure=OnFailure(park_after=2))
    parked = []
    for number in range(4):
        await small.start(job)
        await small.ended(job, number + 1)
        parked.append(bool((await small.store.get_job(job.id)).parked))
    assert parked == [False, False, False, True]
