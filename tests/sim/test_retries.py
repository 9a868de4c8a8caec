"""Shutdowns use no retry, and every interface says the same about the runs that wait.

Time is virtual, and `passes(n)` waits n seconds. A job's `script` has the (seconds, outcome) of
each attempt, and the last one repeats. `small.given` lists the attempts that have started.
"""

import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.policies import Retry
from everbell.domain.run import Outcome
from everbell.domain.runs.waiting import Wait
from everbell.ports.store import RunFilter
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.health.status import status
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger import explain_run, verify
from everbell.usecases.ledger.run_lists import explained_runs
from everbell.usecases.runs import stopping
from support.eventually import eventually
from support.virtual.engine_bench import passes
from support.virtual.receivers import SICK, NodeWithReceivers, call, with_receivers
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

RETRY_IN_15_MINUTES = Retry(max=1, delay_s=900, jitter=0)


async def restart(small):
    """Shut the node down, which returns its waiting retries to the queue, and start a new one."""
    await small.cluster.stop(small.cluster.lives[0], 1)
    small.boot()
    await passes(3)


async def keep_node(_):
    """Do nothing, so that a retry continues to wait on its node."""


wherever_the_retry_waits = pytest.mark.parametrize(
    "keep_or_restart_node", [keep_node, restart], ids=["on the node", "in the queue"]
)


@on_small_cluster()
async def test_shutdowns_use_neither_a_retry_nor_a_crash(small):
    shutdowns = small.services.settings.engine.max_crashes + 1
    job = await small.job("long", retry=Retry(max=1, delay_s=5, multiplier=10, jitter=0))
    interrupted_attempts = [(100, DONE)] * shutdowns
    small.script["long", "work"] = [*interrupted_attempts, (4, FAILED), (0, FAILED)]
    await small.start(job)
    await passes(3)

    for _ in range(shutdowns):
        await restart(small)
    [run] = await small.ended(job, seconds=10)  # enough for the first delay (5 s), not a later one

    earlier_attempts = [attempt.state for attempt in await small.store.attempts(run.key)]
    assert earlier_attempts == ["cancelled"] * shutdowns + ["failed"]
    assert run.state == "failed"
    assert run.crashes == 0


@pytest.mark.parametrize(
    ("attempt_state", "signal_at_s", "run_state"),
    [
        pytest.param("failed", 3, "failed", id="dies 7 s after the signal: not repeated"),
        pytest.param("failed", 7, "succeeded", id="dies 3 s after the signal: repeated"),
        pytest.param("failed", 11.5, "succeeded", id="dies 1.5 s before the signal: repeated"),
        pytest.param("failed", 14, "failed", id="dies 4 s before the signal: not repeated"),
        pytest.param("timed_out", 9, "timed_out", id="times out 1 s after it: not repeated"),
    ],
)
@on_small_cluster()
async def test_only_a_failure_by_sigterm_around_the_stop_signal_is_repeated(
    small, attempt_state, signal_at_s, run_state
):
    """The first attempt dies at second 10. "Around" is from 2 s before the signal to 5 s after."""
    job = await small.job("long")
    dies_of_sigterm = Outcome(state=attempt_state, terminated_ago_s=0)
    small.script["long", "work"] = [(10, dies_of_sigterm), (0, DONE)]
    await small.start(job)
    await passes(signal_at_s)

    # After its signal, a node first answers its open requests. It doesn't repeat the run itself.
    small.cluster.lives[0].engine.on_stop_signal()
    await passes(10)
    assert len(small.given) == 1

    # If the next node repeats the run, it succeeds.
    await restart(small)
    [run] = await small.ended(job)
    assert run.state == run_state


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


@wherever_the_retry_waits
@on_small_cluster()
async def test_a_paused_retry_frees_its_shared_limit(small, keep_or_restart_node):
    paused = await small.job("paused", limits=("db",), retry=RETRY_IN_15_MINUTES)
    other = await small.job("other", limits=("db",))
    small.script["paused", "work"] = [(0, FAILED)]
    await small.start(paused)
    await passes(1)
    await keep_or_restart_node(small)

    # The waiting retry occupies the limit, so the other job can't start.
    await small.start(other)
    await passes(5)
    started_jobs = [work.job_name for work in small.given]
    assert started_jobs == ["paused"]

    # A hold that pauses the retry lets the other job run.
    await holds.add(small.services, LOCAL, "job", paused.id, pause_retries=True)
    [run] = await small.ended(other, seconds=5)
    assert run.state == "succeeded"


@on_small_cluster()
async def test_a_hold_that_began_during_the_attempt_frees_the_limit_and_is_named(small):
    paused = await small.job("paused", limits=("db",), retry=RETRY_IN_15_MINUTES)
    other = await small.job("other", limits=("db",))
    small.script["paused", "work"] = [(5, FAILED)]
    await small.start(paused)
    await passes(1)

    await holds.add(small.services, LOCAL, "job", paused.id, pause_retries=True)
    await small.start(other)
    await small.ended(other, seconds=10)  # fails unless the limit is free

    [listed] = await explained_runs(small.services, await small.rows(paused))
    assert re.match("attempt 2 starts at .*, but the job is on hold", str(listed.why))
    answer = await explain_run.why(small.services, paused)
    assert listed.why in answer.verdict.text


@pytest.mark.parametrize(
    "one_at_a_time",
    [{"limits": ("db",)}, {"overlap": "queue"}],
    ids=["shared limit", "max_running"],
)
@on_small_cluster()
async def test_waiting_retries_obey_an_edit_that_allows_one_run_at_a_time(small, one_at_a_time):
    retry = Retry(max=1, delay_s=30, jitter=0)
    job = await small.job("sync", overlap="allow", retry=retry)
    small.script["sync", "work"] = [(0, FAILED), (0, FAILED), (60, DONE)]
    await small.start(job)
    await passes(1)
    await restart(small)  # so the first retry waits in the queue, and the second on the node
    await small.start(job)
    await passes(1)

    draft = Draft(definition=replace(job.definition, **one_at_a_time))
    await jobs.change(small.services, LOCAL, job.id, lambda _: draft)
    first, second = await small.ended(job, count=2, seconds=200)

    assert first.state == "succeeded"
    assert second.state == "succeeded"
    assert small.most_at_work == 1


@wherever_the_retry_waits
@on_small_cluster()
async def test_stopping_a_job_cancels_its_retry(small, keep_or_restart_node):
    job = await small.job("sync", retry=RETRY_IN_15_MINUTES)
    small.script["sync", "work"] = [(0, FAILED)]
    run = await small.start(job)
    await passes(1)
    await keep_or_restart_node(small)

    stopped_keys = await stopping.stop_runs(small.services, LOCAL, job)

    assert stopped_keys == [run.key]
    [stored] = await small.rows(job)
    assert stored.state == "cancelled"


@pytest.mark.parametrize("keep_or_kill_node", [keep_node, NodeWithReceivers.kill])
@with_receivers({"callbacks.breaker_failures": 3, "callbacks.breaker_open": 600})
async def test_all_lists_agree_on_what_waits_and_why_also_behind_a_breaker(
    world, keep_or_kill_node
):
    # The destination always fails, so its breaker opens. In the end, the one run of `later` waits
    # for the time of its retry, and the 15 runs of `soon` wait for the breaker.
    action = call(SICK, "fails")
    later = await world.job("later", action, retry=RETRY_IN_15_MINUTES)
    soon = await world.job("soon", action, overlap="allow", retry=Retry(max=9, delay_s=5))
    await world.request(later)
    await world.request(soon, count=3)
    await world.clock.sleep(2)
    await keep_or_kill_node(world)
    await world.clock.sleep(20)
    await world.request(soon, count=12)
    await world.clock.sleep(100)

    # `status` and the list of runs count them all, and `verify` can explain them.
    overview = await status(world.services, LOCAL)
    runs = await world.store.list_runs(RunFilter().only_waiting(world.clock.now_us()), 99)
    cause_in_list = {run.id: run.why for run in await explained_runs(world.services, runs)}
    verified = await verify.verify(world.services, LOCAL, verify.VerifyRequest())
    assert overview.totals["waiting"] == 16
    assert len(cause_in_list) == 16
    assert verified.unexplained == 0

    # `status` and the explanation of a single run begin with the cause that the list gives.
    cause_in_status = {run.id: run.why for run in overview.waiting}
    jobs_by_id = {later.id: later, soon.id: soon}
    for run in runs:
        explanation = await explain_run.why_run(world.services, run, jobs_by_id[run.key.job_id])
        assert str(cause_in_status[run.id]).startswith(str(cause_in_list[run.id]))
        assert explanation.startswith(str(cause_in_list[run.id]))

    # Only the runs of `soon` name the breaker, and only they are findings of `verify`.
    cause_in_verify = {found.finding.run: found.finding.why for found in verified.findings}
    ids_of_soon = {run.id for run in runs if run.key.job_id == soon.id}
    [id_of_later] = cause_in_list.keys() - ids_of_soon
    for run_id in ids_of_soon:
        assert Wait.BREAKER.waiting_text in cause_in_list[run_id]
        assert cause_in_verify[run_id] == cause_in_list[run_id]
    assert Wait.BREAKER.waiting_text not in cause_in_list[id_of_later]
    assert cause_in_verify.get(id_of_later) is None

    # Only retries name their attempt.
    retries = {run.id for run in runs if run.attempt > 1}
    naming_attempt = {run.id for run in runs if f"attempt {run.attempt} " in cause_in_list[run.id]}
    assert naming_attempt == retries
    assert ids_of_soon & retries, "no retry waits for the breaker"
    assert ids_of_soon - retries, "no first attempt waits for the breaker"


def retry_policy_of_the_guide():
    guide = (Path(__file__).parents[2] / "docs/how-to/for-an-application.md").read_text()
    [(retries, delay_s)] = re.findall(
        r"--overlap allow --retries (\d+) --retry-delay (\d+)s", guide
    )
    return Retry(max=int(retries), delay_s=int(delay_s))


@with_receivers()
async def test_the_retries_of_the_guide_deliver_forty_reminders_at_two_each_second(world):
    """The receiver `slow` accepts two requests per second, and answers the others with 429."""
    retry = retry_policy_of_the_guide()
    job = await world.job("remind", call(SICK, "slow"), overlap="allow", retry=retry)

    await world.request(job, 40)
    await eventually(lambda: len(world.done["slow"]) == 40, within_s=120, poll_s=0.5)

    assert len(set(world.done["slow"])) == 40
    assert len(world.arrived["slow"]) <= 90  # how-to/callbacks.md names this number
