"""A call that gets the status 429 waits, and uses no retry."""

import pytest

from everbell.core.health.health import Examiner
from everbell.domain.jobs.policies import Retry
from everbell.domain.runs.waiting import Wait
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.run_state import explain_state
from support.virtual.rate_limits import Bucket, Window
from support.virtual.receivers import HEALTHY, SICK, call, with_receivers

HOUR_S = 3600


async def refused_job(world, **fields):
    """Start a run of a job whose receiver refuses everything, and return the job."""
    world.limit = Window(0, 1)
    job = await world.job("remind", call(SICK, "limited"), **fields)
    await world.request(job)
    return job


@with_receivers()
async def test_a_burst_without_retries_is_delivered_once(world):
    world.limit = Bucket(2)
    job = await world.job("remind", call(SICK, "limited"), overlap="allow")

    requested = await world.request(job, 40)
    await world.clock.sleep(90)

    assert sorted(world.done["limited"]) == sorted(run.id for run in requested)


@with_receivers()
async def test_refusals_leave_all_retries_for_later_failures(world):
    job = await refused_job(world, retry=Retry(max=2))
    await world.clock.sleep(30)
    refusals = len(world.arrived["limited"])
    world.limit.refusal = lambda _: 1 / 0  # the receiver now responds with the status 500

    await world.clock.sleep(200)

    assert refusals > 3
    assert len(world.arrived["limited"]) == refusals + 3
    assert [run.code for run in await world.ledger(job)] == [500]


@with_receivers()
async def test_the_wait_ends_after_an_hour_despite_a_restart(world):
    job = await refused_job(world)
    await world.clock.sleep(10)
    await world.restart(down_s=HOUR_S - 40)
    await world.clock.sleep(20)
    [before_the_hour] = await world.ledger(job)

    await world.clock.sleep(15)

    assert before_the_hour.finished_us is None
    assert [run.state for run in await world.ledger(job)] == ["failed"]


@with_receivers()
async def test_a_refused_run_soon_makes_room_for_the_next_request(world):
    job = await refused_job(world)
    [second] = await world.request(job)

    await world.clock.sleep(100)

    runs = {run.id: run for run in await world.ledger(job)}
    assert runs.pop(second.id).attempt > 1
    assert [run.state for run in runs.values()] == ["failed"]


@with_receivers()
async def test_the_wait_does_not_cost_the_next_slot(world):
    world.limit = Window(0, 1)
    job = await world.job("tick", call(SICK, "limited"), schedule="@every 20s")

    await world.clock.sleep(78)

    assert [run.state for run in await world.ledger(job)] == ["failed"] * 3


@with_receivers()
async def test_an_at_most_once_job_does_not_wait(world):
    await refused_job(world, delivery="at_most_once")

    await world.clock.sleep(30)

    assert len(world.arrived["limited"]) == 1


async def hold(world, job):
    await holds.add(world.services, LOCAL, "job", job.id)


async def disable(world, job):
    await jobs.set_enabled(world.services, LOCAL, job.id, enabled=False)


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("pause", [hold, disable])
@pytest.mark.parametrize(("retries", "more_calls"), [(0, 1), (3, 4)])
@with_receivers()
async def test_each_refusal_of_a_paused_job_uses_one_retry(world, pause, retries, more_calls):
    world.limit = Window(0, 1)
    retry = Retry(max=retries)
    job = await world.job("tick", call(SICK, "limited"), schedule="@every 1h", retry=retry)
    await world.clock.sleep(HOUR_S + 30)
    refusals = len(world.arrived["limited"])

    await pause(world, job)
    await world.clock.sleep(600)

    assert len(world.arrived["limited"]) == refusals + more_calls
    assert [run.state for run in await world.ledger(job)] == ["failed"]


@with_receivers()
async def test_the_wait_leaves_a_shared_limit_to_other_jobs(world):
    job = await refused_job(world, limits=("crm",))
    sync = await world.job("sync", call(HEALTHY, "sync"), limits=("crm",))
    await world.clock.sleep(100)
    await world.wait_for_request(SICK)

    [run] = await world.request(sync)
    await world.clock.sleep(1.5)
    done_during_wait = list(world.done["sync"])
    world.limit = Bucket(2)
    await world.clock.sleep(300)

    assert done_during_wait == [run.id]
    assert [run.state for run in await world.ledger(job)] == ["succeeded"]


@with_receivers()
async def test_the_next_call_waits_for_a_shared_limit_that_another_job_has_taken(world):
    await refused_job(world, limits=("crm",))
    sync = await world.job("sync", call(HEALTHY, "hangs"), limits=("crm",), timeout_s=100.0)
    await world.wait_for_request(SICK)

    await world.request(sync)
    await world.wait_for_request(HEALTHY)
    calls = len(world.arrived["limited"])
    await world.clock.sleep(60)

    assert len(world.arrived["limited"]) == calls


@pytest.mark.parametrize("limits", [(), ("crm",)], ids=["on its node", "in the queue"])
@with_receivers()
async def test_a_long_wait_is_named_and_reported_as_stalled(world, limits):
    job = await refused_job(world, limits=limits)

    await world.clock.sleep(610)

    [run] = await world.ledger(job)
    problems = await Examiner(world.store, world.clock.now_us()).search(None)
    assert "429 Too Many Requests" in problems[job.id].cause
    assert (await explain_state(world.services, run, job)).wait is Wait.REFUSED
