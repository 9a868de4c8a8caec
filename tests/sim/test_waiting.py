"""What waits says so, what still runs still counts, and a short stall loses nothing.

One node runs in virtual time, from 2027-01-15 08:00:00 UTC. `call(port, path)` is a callback to one
of two receivers. The paths "fails" and "hangs" do that until `world.recover()`, and the function
THREAD hangs until then too. `world.arrived` and `world.done` have the ids of the runs that have
reached a path, and that have succeeded there. The shared limit "db" has room for one run.
"""

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.health.health import problems
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.policies import Misfire, Retry
from everbell.domain.times import US
from everbell.engine.running import claims
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.health.status import status
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects
from everbell.usecases.runs import runs
from support.contracts.making import new_run
from support.virtual.receivers import HEALTHY, SICK, THREAD, call, with_receivers


@pytest.mark.parametrize(
    ("fields", "attempts"),
    [
        pytest.param({"overlap": "allow"}, [2, 2], id="no limit"),
        # The first run's retry keeps its place, so the second run hasn't had an attempt.
        pytest.param({"overlap": "allow", "limits": ("db",)}, [1, 2], id="shared limit"),
        pytest.param({}, [1, 2], id="no overlap"),
    ],
)
@with_receivers()
async def test_many_retries_wait_in_the_database_and_keep_their_places(
    world, monkeypatch, fields, attempts
):
    monkeypatch.setattr(claims, "RETRIES_KEPT", 0)
    retry = Retry(max=1, delay_s=10, jitter=0)
    job = await world.job("job", call(SICK, "fails"), retry=retry, **fields)

    requested = await world.request(job, 2)
    await world.clock.sleep(1)
    waiting = await world.ledger(job)
    world.recover()
    await world.clock.sleep(12)

    assert [run.state for run in waiting] == ["queued", "queued"]
    assert sorted(run.attempt for run in waiting) == attempts
    assert sorted(world.done["fails"]) == sorted(run.id for run in requested)


async def hang_past_timeout(world, retries):
    """Return a job whose thread has outlived its timeout. The job `other` waits for its limit."""
    job = await world.job(
        "slow", THREAD, schedule="@every 2s", timeout_s=1, retry=Retry(max=retries), limits=("db",)
    )
    await world.clock.sleep(3)
    await world.request(await world.job("other", call(HEALTHY, "other"), limits=("db",)))
    await world.clock.sleep(10)
    return job


@pytest.mark.parametrize("retries", [0, 3])
@with_receivers({"execution.kill_grace": 1})
async def test_a_thread_past_its_timeout_keeps_its_place(world, retries):
    await hang_past_timeout(world, retries)

    assert len(world.arrived["thread"]) == 1
    assert not world.arrived["other"]


@pytest.mark.parametrize("retries", [0, 3])
@with_receivers({"execution.kill_grace": 1})
async def test_a_thread_past_its_timeout_is_reported(world, retries):
    job = await hang_past_timeout(world, retries)
    [run_id] = world.arrived["thread"]
    now_us = world.clock.now_us()

    overview = await status(world.services, LOCAL)
    facts = await Examiner(world.store, now_us).facts(await world.store.get_job(job.id))
    later_problems = problems(facts, now_us + 700 * US)  # a stall is a problem after 600 s

    assert [run.id for run in overview.lingering] == [run_id]
    assert f"thread of run {run_id}" in later_problems[0].cause


@pytest.mark.parametrize("retries", [0, 3])
@with_receivers({"execution.kill_grace": 1})
async def test_a_thread_that_returns_late_frees_its_place(world, retries):
    await hang_past_timeout(world, retries)

    world.recover()
    await world.clock.sleep(3)

    assert len(world.arrived["thread"]) > 1
    assert world.done["other"]


# A retry keeps the shared limit, and its thread hangs again.
@pytest.mark.parametrize(("retries", "frees_limit"), [(0, True), (3, False)])
@with_receivers({"execution.kill_grace": 1})
async def test_resolving_a_job_frees_the_place_of_its_thread(world, retries, frees_limit):
    job = await hang_past_timeout(world, retries)

    await jobs.resolve(world.services, LOCAL, job.id)
    await world.clock.sleep(3)

    assert len(world.arrived["thread"]) > 1
    assert bool(world.done["other"]) == frees_limit


# Within its first second, a run isn't marked as running yet.
at_any_age = pytest.mark.parametrize("age_s", [0.5, 2])


async def delete_running_job(world, age_s):
    """Return the hanging run of a deleted job. The job `other` waits for its limit."""
    job = await world.job("gone", call(SICK, "hangs"), limits=("db",))
    [run] = await world.request(job)
    await world.clock.sleep(age_s)
    await world.request(await world.job("other", call(HEALTHY, "other"), limits=("db",)))
    await jobs.delete(world.services, LOCAL, job.id)
    await world.clock.sleep(3)
    return run


@at_any_age
@with_receivers()
async def test_the_run_of_a_deleted_job_keeps_its_limit_and_says_so(world, age_s, caplog):
    run = await delete_running_job(world, age_s)

    assert not world.arrived["other"]
    assert f"everbell run cancel {run.id}" in caplog.text
    overview = await status(world.services, LOCAL)
    assert [listed.job for listed in overview.lingering] == ["gone"]


@at_any_age
@with_receivers()
async def test_the_run_of_a_deleted_job_frees_its_limit_when_it_ends(world, age_s):
    run = await delete_running_job(world, age_s)

    world.recover()
    await world.clock.sleep(2)

    assert world.done["hangs"] == [run.id]
    assert len(world.done["other"]) == 1


@at_any_age
@with_receivers()
async def test_the_run_of_a_deleted_job_can_be_cancelled(world, age_s):
    run = await delete_running_job(world, age_s)

    await runs.cancel(world.services, LOCAL, run.id)
    await world.clock.sleep(2)

    assert world.done["hangs"] == []
    assert len(world.done["other"]) == 1


async def stall_database(world, *, seconds):
    """Take the database down at 08:00:02, a second before the slot of the job `daily`.

    Return the states of the runs of `often`, which is due every second and has an alert.
    """
    await world.job("alert", NotifyAction(to=(call(HEALTHY, "alert").url,), jobs=("often",)))
    skip = Misfire(policy="skip")
    await world.job("daily", call(HEALTHY, "daily"), schedule="3 0 8 * * *", misfire=skip)
    often = await world.job("often", call(HEALTHY, "often"), schedule="@every 1s")
    await world.clock.sleep(2)

    world.database.is_down = True
    await world.clock.sleep(seconds)
    world.database.is_down = False
    await world.clock.sleep(10)
    return {run.state for run in await world.ledger(often)}


@with_receivers()
async def test_a_short_stall_drops_no_daily_run_and_raises_no_alarm(world):
    states_of_often = await stall_database(world, seconds=8)

    assert len(world.done["daily"]) == 1
    assert "missed" in states_of_often
    assert not world.arrived["alert"]


@with_receivers()
async def test_a_stall_of_over_a_minute_drops_a_daily_run_with_the_policy_skip(world):
    states_of_often = await stall_database(world, seconds=70)

    assert world.done["daily"] == []
    assert "missed" in states_of_often
    assert not world.arrived["alert"]


@with_receivers({"engine.misfire_grace": 2})
async def test_a_short_stall_drops_a_daily_run_if_the_configured_grace_is_shorter(world):
    states_of_often = await stall_database(world, seconds=8)

    assert world.done["daily"] == []
    assert "missed" in states_of_often
    assert not world.arrived["alert"]


@with_receivers({"callbacks.rate": 20, "callbacks.burst": 1})
async def test_runs_keep_their_order_and_the_rate_and_projects_take_turns(world):
    requested = {}
    for name in ("a", "b"):
        await projects.create(world.services, LOCAL, name)
        job = await world.job(name, call(SICK, name), name, overlap="allow")
        requested[name] = sorted(run.id for run in await world.request(job, 30))

    await world.clock.sleep(2)
    done_after_2_s = {name: len(world.done[name]) for name in requested}
    await world.clock.sleep(1.2)

    # The rate allows 40 calls in two seconds, and each project gets half of them.
    assert done_after_2_s["a"] == pytest.approx(20, abs=2)
    assert done_after_2_s["b"] == pytest.approx(20, abs=2)
    assert world.done == requested


async def build_failing_backlog(world):
    """Let 41 runs queue up whose attempts time out, although none has used up its retries."""
    # One success gives the job a usual duration.
    retry = Retry(max=9, delay_s=1, multiplier=1, jitter=0)
    job = await world.job("remind", call(SICK, "ok"), overlap="allow", timeout_s=40, retry=retry)
    await world.request(job)
    await world.clock.sleep(2)

    # From here on, each call hangs. One run times out after 40 s, and its retry is due 1 s later.
    hanging = Draft(definition=replace(job.definition, action=call(SICK, "hangs")))
    await jobs.change(world.services, LOCAL, job.id, lambda _: hanging)
    await world.request(job)
    await world.clock.sleep(41.5)

    # More runs wait behind it, for longer than the 600 s after which work is overdue.
    await world.request(job, count=40)
    await world.clock.sleep(660)


async def sample_problem(world):
    """Return the only problem in `status` four times, at different moments of a 40 s attempt."""
    samples = []
    for _ in range(4):
        await world.clock.sleep(17)
        [problem] = (await status(world.services, LOCAL)).attention
        samples.append(problem)
    return samples


@with_receivers({"callbacks.max_connections": 1})
async def test_a_failing_backlog_behind_the_connection_limit_is_listed_before_a_run_fails(world):
    await build_failing_backlog(world)

    for problem in await sample_problem(world):
        assert problem.code == "waiting"
        assert "callbacks.max_connections" in problem.cause


@with_receivers({"callbacks.breaker_failures": 1})
async def test_a_failing_backlog_behind_the_breaker_is_listed_before_a_run_fails(world):
    await build_failing_backlog(world)

    for problem in await sample_problem(world):
        assert problem.code == "waiting"
        assert "callbacks.breaker_failures" in problem.cause


@pytest.mark.parametrize("schedule", ["@at 2027-01-15T08:00:10Z", "10 0 8 * * *"])
@with_receivers({"engine.batch_size": 2})
async def test_a_frequent_job_keeps_its_slots_when_many_jobs_are_due_with_it(world, schedule):
    async def decide_slowly(*arguments):
        await world.clock.sleep(0.2)
        return await world.store.decide(*arguments)

    world.database.decide = decide_slowly
    for number in range(60):
        await world.job(f"remind{number}", call(SICK, "remind"), schedule=schedule)
    await world.job("healthy", call(HEALTHY, "healthy"), schedule="* * * * * *")

    await world.clock.sleep(30.9)

    assert len(world.done["remind"]) == 60
    assert len(world.done["healthy"]) == 30


@pytest.mark.parametrize("due_ms", range(10, 100, 20))
@with_receivers()
async def test_a_run_that_becomes_due_while_the_node_reads_starts_without_a_pause(world, due_ms):
    async def take_slowly(*arguments, **named):
        await world.clock.sleep(0.02)
        return await world.store.take_queued(*arguments, **named)

    job = await world.job("remind", call(HEALTHY, "remind"))
    await world.clock.sleep(3.3)
    world.database.take_queued = take_slowly

    due_us = world.clock.now_us() + due_ms * 1000
    await world.store.enqueue(new_run(job, due=due_us), world.clock.now_us())
    await world.request(await world.job("wakes", call(SICK, "hangs")))
    await world.clock.sleep(1)

    [run] = await world.ledger(job)
    delay_us = run.started_us - due_us
    assert 0 <= delay_us < 100_000


@with_receivers({"execution.kill_grace": 30})
async def test_a_thread_keeps_its_place_after_a_long_time_to_clean_up(world):
    await world.job("slow", THREAD, schedule="@every 5s", timeout_s=1)

    await world.clock.sleep(45)

    assert len(world.arrived["thread"]) == 1


ONE_CALL_IN_4_S = {"callbacks.rate": 0.25, "callbacks.burst": 1}


async def wait_after_check(world):
    """Return a job whose only run has called its check, and waits for the rate limit."""
    once = {"schedule": "@every 1s", "repeat": False}
    job = await world.job("a", call(HEALTHY, "work"), check=call(HEALTHY, "check"), **once)
    await world.clock.sleep(2)
    return job


async def output_of(world, run):
    chunks = await world.store.read_output(run.key, 1, 0, 1000)
    return b"".join(chunk.data for chunk in chunks)


@with_receivers(ONE_CALL_IN_4_S)
async def test_a_run_that_waits_after_its_check_keeps_all_output(world):
    job = await wait_after_check(world)

    await world.clock.sleep(12)

    [run] = await world.ledger(job)
    output = await output_of(world, run)
    assert output == b"HTTP 200 OK\n" * 2  # the check and the action
    assert run.output_bytes == len(output)


@with_receivers(ONE_CALL_IN_4_S)
async def test_a_run_that_is_held_after_its_check_repeats_it_and_keeps_all_output(world):
    job = await wait_after_check(world)

    hold = await holds.add(world.services, LOCAL, "all")
    await world.clock.sleep(1)
    await holds.release(world.services, LOCAL, hold.id, "once")
    await world.clock.sleep(12)

    [run] = await world.ledger(job)
    output = await output_of(world, run)
    assert output == b"HTTP 200 OK\n" * 3  # two checks and the action
    assert run.output_bytes == len(output)


@with_receivers({"engine.poll": 60, "node.max_cpu": 50})
async def test_a_node_that_is_no_longer_overloaded_does_not_wait_for_its_next_poll(world):
    await world.job("a", call(HEALTHY, "work"), schedule="@every 5s")
    world.load.is_high = True
    await world.clock.sleep(6)

    world.recover()
    await world.clock.sleep(3)

    assert world.done["work"]
