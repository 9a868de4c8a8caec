"""Shutdowns use no retry, and every interface says the same about the runs that wait."""

import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from everbell.domain.job import Retry
from everbell.domain.run import Outcome
from everbell.domain.runs.waiting import Wait
from everbell.ports.store import RunFilter
from everbell.shapes.job import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.health.status import status
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger import explain_run, verify
from everbell.usecases.ledger.run_lists import explained_runs
from everbell.usecases.runs import stopping
from support.eventually import eventually
from support.virtual.engine_bench import passes
from support.virtual.receivers import SICK, call, with_receivers
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

LATER = Retry(max=1, delay_s=900, jitter=0)


async def restart(small):
    await small.cluster.stop(small.cluster.lives[0], 1)
    small.boot()
    await passes(3)


@on_small_cluster()
async def test_shutdowns_use_neither_a_retry_nor_a_crash(small):
    stops = small.services.settings.engine.max_crashes + 1
    retry = Retry(max=1, delay_s=5, multiplier=10, jitter=0)
    job = await small.job("long", retry=retry)
    small.script["long", "work"] = [*[(100, DONE)] * stops, (4, FAILED), (0, FAILED)]
    await small.start(job)
    await passes(3)

    for _ in range(stops):
        await restart(small)
    [run] = await small.ended(job, seconds=10)  # so the retry has waited the first delay

    earlier = [attempt.state for attempt in await small.store.attempts(run.key)]
    assert earlier == ["cancelled"] * stops + ["failed"]
    assert run.state == "failed"
    assert run.crashes == 0


@pytest.mark.parametrize(
    ("state", "signal_s", "expected"),
    [
        ("failed", 3, "failed"),
        ("failed", 7, "succeeded"),
        ("failed", 11.5, "succeeded"),
        ("failed", 14, "failed"),
        ("timed_out", 9, "timed_out"),
    ],
)
@on_small_cluster()
async def test_only_a_failure_by_sigterm_around_the_stop_signal_is_repeated(
    small, state, signal_s, expected
):
    job = await small.job("long")
    small.script["long", "work"] = [(10, Outcome(state=state, terminated_ago_s=0)), (0, DONE)]
    await small.start(job)
    await passes(signal_s)

    small.cluster.lives[0].engine.on_stop_signal()
    await passes(10)  # the node answers its open requests
    assert len(small.given) == 1
    await restart(small)

    [run] = await small.ended(job)
    assert run.state == expected


@on_small_cluster()
async def test_a_run_that_fails_as_its_node_stops_it_keeps_its_retries(small):
    async def fails_when_stopped(work, cancel, sink):
        await cancel.wait()
        return Outcome(state="failed", code=143)

    small.cluster.lives[0].executor.run = fails_when_stopped
    job = await small.job("long", retry=Retry(max=1))
    await small.start(job)
    await passes(3)

    await restart(small)

    [run] = await small.ended(job)
    assert run.state == "succeeded"
    assert run.attempt == 2


@pytest.mark.parametrize("with_restart", [False, True])
@on_small_cluster()
async def test_a_paused_retry_frees_its_shared_limit_wherever_it_waits(small, with_restart):
    paused = await small.job("paused", limits=("db",), retry=LATER)
    other = await small.job("other", limits=("db",))
    small.script["paused", "work"] = [(0, FAILED)]
    await small.start(paused)
    await passes(1)
    if with_restart:
        await restart(small)
    await small.start(other)
    await passes(5)
    assert [work.job_name for work in small.given] == ["paused"]

    await holds.add(small.services, LOCAL, "job", paused.id, pause_retries=True)

    [run] = await small.ended(other, seconds=5)
    assert run.state == "succeeded"


@on_small_cluster()
async def test_a_hold_that_began_during_the_attempt_frees_the_limit_and_is_named(small):
    paused = await small.job("paused", limits=("db",), retry=LATER)
    other = await small.job("other", limits=("db",))
    small.script["paused", "work"] = [(5, FAILED)]
    await small.start(paused)
    await passes(1)

    await holds.add(small.services, LOCAL, "job", paused.id, pause_retries=True)
    await small.start(other)
    await small.ended(other, seconds=10)

    [listed] = await explained_runs(small.services, await small.rows(paused))
    assert re.match("attempt 2 starts at .*, but the job is on hold", listed.why)
    answer = await explain_run.why(small.services, paused)
    assert listed.why in answer.verdict.text


@pytest.mark.parametrize(
    "stricter", [{"limits": ("db",)}, {"overlap": "queue"}], ids=["shared limit", "max_running"]
)
@on_small_cluster()
async def test_more_retries_than_places_never_run_at_the_same_time(small, stricter):
    retry = Retry(max=1, delay_s=30, jitter=0)
    job = await small.job("sync", overlap="allow", retry=retry)
    small.script["sync", "work"] = [(0, FAILED), (0, FAILED), (60, DONE)]
    await small.start(job)
    await passes(1)
    await restart(small)  # so the first retry waits in the queue, and the second on the node
    await small.start(job)
    await passes(1)

    draft = Draft(definition=replace(job.definition, **stricter))
    await jobs.change(small.services, LOCAL, job.id, lambda _: draft)
    runs = await small.ended(job, 2, seconds=200)

    assert [run.state for run in runs] == ["succeeded"] * 2
    assert small.most_at_work == 1


@pytest.mark.parametrize("with_restart", [False, True])
@on_small_cluster()
async def test_stopping_a_job_ends_its_retry_wherever_it_waits(small, with_restart):
    job = await small.job("sync", retry=LATER)
    small.script["sync", "work"] = [(0, FAILED)]
    run = await small.start(job)
    await passes(1)
    if with_restart:
        await restart(small)

    stopped_keys = await stopping.stop_runs(small.services, LOCAL, job)

    assert stopped_keys == [run.key]
    assert [run.state for run in await small.rows(job)] == ["cancelled"]


@pytest.mark.parametrize("with_kill", [False, True])
@with_receivers({"callbacks.breaker_failures": 3, "callbacks.breaker_open": 600})
async def test_all_lists_agree_on_what_waits_and_why_also_behind_a_breaker(world, with_kill):
    services = world.services
    action = call(SICK, "fails")
    later = await world.job("later", action, retry=LATER)
    soon = await world.job("soon", action, overlap="allow", retry=Retry(max=9, delay_s=5))
    await world.request(later)
    await world.request(soon, 3)
    await world.clock.sleep(2)
    if with_kill:
        await world.kill()
    await world.clock.sleep(20)
    await world.request(soon, 12)
    await world.clock.sleep(100)

    overview = await status(services, LOCAL)
    runs = await world.store.list_runs(RunFilter().only_waiting(world.clock.now_us()), 99)
    listed = {run.id: run.why for run in await explained_runs(services, runs)}
    verified = await verify.verify(services, LOCAL, verify.VerifyRequest())

    assert overview.totals["waiting"] == 16
    assert len(listed) == 16
    assert verified.unexplained == 0
    findings = {found.finding.run: found.finding.why for found in verified.findings}
    in_status = {run.id: run.why for run in overview.waiting}
    for run in runs:
        job = later if run.key.job_id == later.id else soon
        cause = listed[run.id]
        assert in_status[run.id].startswith(cause)
        assert (await explain_run.why_run(services, run, job)).startswith(cause)
        assert (Wait.BREAKER.waiting_text in cause) == (job is soon)
        assert (f"attempt {run.attempt} " in cause) == (run.attempt > 1)
        assert findings.get(run.id) == (cause if job is soon else None)
    assert {run.attempt > 1 for run in runs if run.key.job_id == soon.id} == {True, False}


def retry_policy_of_the_guide():
    guide = (Path(__file__).parents[2] / "docs/how-to/for-an-application.md").read_text()
    [(retries, delay_s)] = re.findall(
        r"--overlap allow --retries (\d+) --retry-delay (\d+)s", guide
    )
    return Retry(max=int(retries), delay_s=int(delay_s))


@with_receivers()
async def test_the_retries_of_the_guide_deliver_forty_reminders_at_two_each_second(world):
    retry = retry_policy_of_the_guide()
    job = await world.job("remind", call(SICK, "slow"), overlap="allow", retry=retry)

    await world.request(job, 40)
    await eventually(lambda: len(world.done["slow"]) == 40, within_s=120, poll_s=0.5)

    assert len(set(world.done["slow"])) == 40
    assert len(world.arrived["slow"]) <= 90  # reference/callbacks.md names this number
