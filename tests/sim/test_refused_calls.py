"""A receiver that responds with 429 still gets every call, without additional attempts."""

import math

import pytest

from everbell.domain.attempts import refusals
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.policies import Retry
from everbell.domain.rights.levels import Rights
from everbell.domain.runs.keys import later_key
from everbell.domain.runs.retry_pacing import PATIENCE_S, URLS_MAX, RetryPacer
from everbell.domain.times import US
from everbell.usecases.context import LOCAL
from everbell.usecases.projects import limits, projects
from everbell.usecases.runs import runs
from support.eventually import eventually
from support.virtual.engine_bench import make_run
from support.virtual.rate_limits import AtATime, Bucket, Window
from support.virtual.receivers import HEALTHY, SICK, call, with_receivers

CALLS = 40


@pytest.fixture
def without_wait(monkeypatch):
    """Let each refusal use a retry, as it does once the run has waited for an hour."""
    monkeypatch.setattr(refusals, "WAIT_MAX_US", 0)


async def remind(world, retries, count=CALLS, *, name="remind", project=None):
    action = call(SICK, f"limited?{name}")
    job = await world.job(name, action, project, retry=Retry(max=retries), overlap="allow")
    await world.request(job, count)
    return job


async def delivered(world, within_s):
    """Wait until the receiver has accepted all calls, and return how many were distinct."""
    await eventually(lambda: len(world.done["limited"]) == CALLS, within_s=within_s, poll_s=0.5)
    return len(set(world.done["limited"]))


@pytest.mark.parametrize("sends_retry_after", [True, False])
@pytest.mark.parametrize("new_limit", [lambda: Bucket(2), lambda: AtATime(3, call_s=1)])
@with_receivers()
async def test_two_retries_are_enough_for_a_steady_rate(world, new_limit, sends_retry_after):
    world.limit = new_limit()
    world.sends_retry_after = sends_retry_after

    await remind(world, retries=2)

    assert await delivered(world, within_s=30) == CALLS
    assert len(world.arrived["limited"]) <= 90


@pytest.mark.usefixtures("without_wait")
@with_receivers({"callbacks.adapt": False})
async def test_without_pacing_most_calls_fail(world):
    world.limit = Bucket(2)

    await remind(world, retries=2)
    await world.clock.sleep(30)

    assert len(set(world.done["limited"])) < 10


@pytest.mark.parametrize("sends_retry_after", [True, False])
@pytest.mark.parametrize(("count", "length_s"), [(10, 5), (20, 60)])
@with_receivers()
async def test_five_retries_are_enough_for_windows(world, count, length_s, sends_retry_after):
    world.limit = Window(count, length_s)
    world.sends_retry_after = sends_retry_after

    await remind(world, retries=5)

    assert await delivered(world, within_s=200) == CALLS


@with_receivers()
async def test_many_urls_share_a_limit(world):
    world.limit = Bucket(2)

    for number in range(CALLS):
        await remind(world, retries=5, count=1, name=f"customer{number}")

    assert await delivered(world, within_s=200) == CALLS


@with_receivers()
async def test_two_projects_share_a_limit(world):
    world.limit = Bucket(2)
    shop = await projects.create(world.services, LOCAL, "shop")

    for project in (None, shop.id):
        await remind(world, retries=5, count=CALLS // 2, project=project)

    assert await delivered(world, within_s=200) == CALLS


@with_receivers()
async def test_turns_survive_a_crash(world):
    world.limit = Bucket(2)
    await remind(world, retries=5)
    await world.clock.sleep(5)

    await world.kill()

    assert await delivered(world, within_s=200) == CALLS


@pytest.mark.usefixtures("without_wait")
@with_receivers()
async def test_a_receiver_that_refuses_everything_gets_exact_retries_and_causes_an_alert(world):
    world.limit = Window(0, 1)
    await world.job("ops", NotifyAction(to=(call(HEALTHY, "alert").url,)))

    job = await remind(world, retries=2)
    await world.clock.sleep(60)

    assert [run.state for run in await world.ledger(job)] == ["failed"] * CALLS
    assert len(world.arrived["limited"]) == 3 * CALLS
    assert world.arrived["alert"]


@with_receivers()
async def test_a_first_attempt_does_not_wait_behind_paced_retries(world):
    world.limit = Bucket(2)
    job = await remind(world, retries=2)
    await world.clock.sleep(3)

    [run] = await world.request(job)
    await world.clock.sleep(0.9)

    assert run.id in world.arrived["limited"]


@with_receivers()
async def test_a_turn_does_not_cost_the_next_slot(world):
    world.limit = Window(0, 1)
    action = call(SICK, "limited?remind")
    job = await world.job("tick", action, schedule="@every 8s", retry=Retry(max=3))
    await remind(world, retries=2)

    await world.clock.sleep(60)

    assert "skipped" not in {run.state for run in await world.ledger(job)}


@with_receivers()
async def test_jobs_with_the_default_overlap_take_turns_at_one_url(world):
    world.limit = Bucket(2)
    tomorrow_us = world.clock.now_us() + 86_400 * US

    for number in range(CALLS):
        job = await world.job(f"remind{number}", call(SICK, "limited"), retry=Retry(max=2))
        # A run that isn't due doesn't wait for the job's place.
        await runs.trigger(world.services, job, later_key(tomorrow_us, job.id, Rights.EXEC, "a"))
        await world.request(job)

    assert await delivered(world, within_s=30) == CALLS


@pytest.mark.parametrize("overlap", ["skip", "allow"])
@pytest.mark.usefixtures("without_wait")
@with_receivers()
async def test_a_turn_does_not_block_a_shared_limit(world, overlap):
    world.limit = Window(0, 1)
    await limits.put(world.services, LOCAL, "crm", 1)
    quota = await world.job(
        "quota", call(SICK, "limited"), retry=Retry(max=5), limits=("crm",), overlap=overlap
    )
    sync = await world.job("sync", call(HEALTHY, "sync"), limits=("crm",))
    await world.request(quota)
    await world.wait_for_request(SICK)

    [run] = await world.request(sync)
    await world.clock.sleep(15)

    assert world.done["sync"] == [run.id]


@pytest.mark.parametrize("max_running", [1, 2])
@pytest.mark.usefixtures("without_wait")
@with_receivers()
async def test_a_turn_does_not_block_a_due_run_of_the_same_job(world, max_running):
    world.limit = Window(0, 1)
    action = call(SICK, "limited")
    job = await world.job("remind", action, retry=Retry(max=5), max_running=max_running)

    requested = await world.request(job, max_running + 1)
    await world.clock.sleep(15)

    assert set(world.arrived["limited"]) == {run.id for run in requested}


def refuse(pacer, run, now_s):
    """Return the seconds that a refused run waits for its turn."""
    return pacer.extra_delay_s(run, "url", 0, math.inf, now_s)


def test_turns_end_after_a_long_refusal():
    pacer = RetryPacer()
    run = make_run(attempt=3)

    first_wait_s = refuse(pacer, run, now_s=0)
    later_wait_s = refuse(pacer, run, now_s=PATIENCE_S)

    assert first_wait_s > 0
    assert later_wait_s == 0


def test_turns_resume_after_an_accepted_call():
    pacer = RetryPacer()
    run = make_run(attempt=3)
    refuse(pacer, run, now_s=0)
    refuse(pacer, run, now_s=PATIENCE_S)

    pacer.on_accepted(run, "url", PATIENCE_S)

    assert refuse(pacer, run, now_s=PATIENCE_S) > 0


def test_a_node_remembers_a_limited_number_of_urls():
    pacer = RetryPacer()
    run = make_run()

    for number in range(URLS_MAX + 1):
        pacer.on_accepted(run, f"url{number}", 0)

    assert len(pacer._states) == URLS_MAX


def test_a_refusal_of_yesterday_does_not_end_the_turns_of_today():
    pacer = RetryPacer()
    refuse(pacer, make_run(), now_s=0)

    first_wait_s = refuse(pacer, make_run(), now_s=86_400)
    second_wait_s = refuse(pacer, make_run(), now_s=86_400)

    assert second_wait_s > first_wait_s
