"""What waits says so, what still runs still counts, and a short stall loses nothing."""

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.health.health import problems
from everbell.domain.job import US, Misfire, NotifyAction, Retry
from everbell.engine import claims
from everbell.shapes.job import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.health.status import status
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import projects
from everbell.usecases.runs import runs
from support.contracts.making import new_run
from support.effort import EFFORT
from support.receivers import HEALTHY, SICK, THREAD, call, run_with_receivers


def test_many_retries_wait_in_the_database_and_keep_their_places(monkeypatch):
    monkeypatch.setattr(claims, "RETRIES_KEPT", 0)

    async def story(world):
        states, retry = {}, Retry(max=1, delay_s=10, jitter=0)
        for name, fields in {
            "free": {"overlap": "allow"},
            "limited": {"overlap": "allow", "limits": ("db",)},
            "alone": {},
        }.items():
            job = await world.job(name, call(SICK, "fails"), retry=retry, **fields)
            await world.request(job, 2)
            await world.clock.sleep(1)
            states[name] = sorted((run.state, run.attempt) for run in await world.ledger(job))
        assert states["free"] == [("queued", 2)] * 2
        assert states["limited"] == states["alone"] == [("queued", 1), ("queued", 2)]
        world.recover()
        await world.clock.sleep(12)
        assert len(set(world.done["fails"])) == len(world.done["fails"]) == 6

    run_with_receivers(story)


@pytest.mark.parametrize("retries", [0, 3])
@pytest.mark.parametrize("end", ["returns", "resolved"])
def test_a_thread_past_its_timeout_keeps_its_place(retries, end):
    async def story(world):
        policies = {"timeout_s": 1, "retry": Retry(max=retries), "limits": ("db",)}
        job = await world.job("slow", THREAD, schedule="@every 2s", **policies)
        await world.clock.sleep(3)
        await world.request(await world.job("other", call(HEALTHY, "other"), limits=("db",)))
        await world.clock.sleep(10)
        [run_id] = world.arrived["thread"]
        assert not world.arrived["other"]
        assert [run.id for run in (await status(world.services, LOCAL)).lingering] == [run_id]
        now_us = world.clock.now_us()
        facts = await Examiner(world.store, now_us).facts(await world.store.get_job(job.id))
        assert f"thread of run {run_id}" in problems(facts, now_us + 700 * US)[0].cause
        if end == "returns":
            world.recover()
        else:
            await jobs.resolve(world.services, LOCAL, job.id)
        await world.clock.sleep(3)
        assert len(world.arrived["thread"]) > 1
        # A retry has kept the limit, and its thread hangs again unless the function has recovered.
        assert bool(world.done["other"]) == (end == "returns" or not retries)

    run_with_receivers(story, {"execution.kill_grace": 1})


@pytest.mark.parametrize("end", ["returns", "cancelled"])
def test_the_run_of_a_deleted_job_keeps_its_limit_and_can_be_cancelled(end, caplog):
    async def story(world):
        job = await world.job("gone", call(SICK, "hangs"), limits=("db",))
        [run] = await world.request(job)
        await world.clock.sleep(2)
        await world.request(await world.job("other", call(HEALTHY, "other"), limits=("db",)))
        await jobs.delete(world.services, LOCAL, job.id)
        await world.clock.sleep(3)
        assert f"everbell run cancel {run.id}" in caplog.text
        assert not world.arrived["other"]
        assert [run.job for run in (await status(world.services, LOCAL)).lingering] == ["gone"]
        if end == "returns":
            world.recover()
        else:
            await runs.cancel(world.services, LOCAL, run.id)
        await world.clock.sleep(2)
        assert (len(world.done["other"]), len(world.done["hangs"])) == (1, end == "returns")

    run_with_receivers(story)


@pytest.mark.parametrize(
    ("stall_s", "settings", "runs_late"),
    [(8, {}, True), (70, {}, False), (8, {"engine.misfire_grace": 2}, False)],
)
def test_a_short_stall_drops_no_daily_run_and_raises_no_alarm(stall_s, settings, runs_late):
    async def story(world):
        await world.job("alert", NotifyAction(to=(call(HEALTHY, "alert").url,), jobs=("often",)))
        skip = Misfire(policy="skip")
        await world.job("daily", call(HEALTHY, "daily"), schedule="3 0 8 * * *", misfire=skip)
        often = await world.job("often", call(HEALTHY, "often"), schedule="@every 1s")
        await world.clock.sleep(2)
        world.database.is_down = True
        await world.clock.sleep(stall_s)
        world.database.is_down = False
        await world.clock.sleep(10)
        assert len(world.done["daily"]) == runs_late
        assert "missed" in {run.state for run in await world.ledger(often)}
        assert not world.arrived["alert"]

    run_with_receivers(story, settings)


def test_runs_keep_their_order_and_the_rate_and_projects_take_turns():
    async def story(world):
        requested = {}
        for name in "ab":
            await projects.create(world.services, LOCAL, name)
            job = await world.job(name, call(SICK, name), name, overlap="allow")
            requested[name] = sorted(run.id for run in await world.request(job, 30))
        await world.clock.sleep(2)
        assert 18 <= len(world.done["a"]) <= 22 >= len(world.done["b"]) >= 18
        await world.clock.sleep(1.2)
        assert world.done == requested

    run_with_receivers(story, {"callbacks.rate": 20, "callbacks.burst": 1})


@pytest.mark.parametrize(
    "limit", ["callbacks.max_connections", "callbacks.breaker_failures"][:EFFORT]
)
def test_a_backlog_whose_attempts_keep_failing_needs_attention_before_any_run_fails(limit):
    async def story(world):
        retry = Retry(max=9, delay_s=1, multiplier=1, jitter=0)
        fields = {"overlap": "allow", "timeout_s": 40, "retry": retry}
        job = await world.job("remind", call(SICK, "ok"), **fields)
        await world.request(job)  # now it has a usual duration
        await world.clock.sleep(2)
        hanging = Draft(definition=replace(job.definition, action=call(SICK, "hangs")))
        await jobs.change(world.services, LOCAL, job.id, lambda _: hanging)
        await world.request(job, 1)
        await world.clock.sleep(41.5)
        await world.request(job, 40)
        await world.clock.sleep(660)
        for _ in range(4):
            await world.clock.sleep(17)
            [problem] = (await status(world.services, LOCAL)).attention
            assert (problem.code, limit in problem.cause) == ("waiting", True)

    run_with_receivers(story, {limit: 1})


@pytest.mark.parametrize("schedule", ["@at 2027-01-15T08:00:10Z", "10 0 8 * * *"])
def test_a_frequent_job_keeps_its_slots_when_many_jobs_are_due_with_it(schedule):
    async def story(world):
        async def decide_slowly(*arguments):
            await world.clock.sleep(0.2)
            return await world.store.decide(*arguments)

        world.database.decide = decide_slowly
        for number in range(60):
            await world.job(f"remind{number}", call(SICK, "remind"), schedule=schedule)
        await world.job("healthy", call(HEALTHY, "healthy"), schedule="* * * * * *")
        await world.clock.sleep(30.9)
        assert (len(world.done["remind"]), len(world.done["healthy"])) == (60, 30)

    run_with_receivers(story, {"engine.batch_size": 2})


@pytest.mark.parametrize("due_ms", range(10, 100, 20))
def test_a_run_that_becomes_due_while_the_node_reads_starts_without_a_pause(due_ms):
    async def story(world):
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
        assert 0 <= run.started_us - due_us < 100_000

    run_with_receivers(story)


def test_a_thread_keeps_its_place_after_a_long_time_to_clean_up():
    async def story(world):
        await world.job("slow", THREAD, schedule="@every 5s", timeout_s=1)
        await world.clock.sleep(45)
        assert len(world.arrived["thread"]) == 1

    run_with_receivers(story, {"execution.kill_grace": 30})


@pytest.mark.parametrize("is_returned", [False, True])
def test_a_run_that_waits_after_its_check_keeps_all_output(is_returned):
    async def story(world):
        once = {"schedule": "@every 1s", "repeat": False}
        job = await world.job("a", call(HEALTHY, "work"), check=call(HEALTHY, "check"), **once)
        await world.clock.sleep(2)
        if is_returned:
            hold = await holds.add(world.services, LOCAL, "all")
            await world.clock.sleep(1)
            await holds.release(world.services, LOCAL, hold.id, "once")
        await world.clock.sleep(12)
        [run] = await world.ledger(job)
        chunks = await world.store.read_output(run.key, 1, 0, 1000)
        output = b"".join(chunk.data for chunk in chunks)
        assert output == b"HTTP 200 OK\n" * (3 if is_returned else 2)
        assert run.output_bytes == len(output)

    run_with_receivers(story, {"callbacks.rate": 0.25, "callbacks.burst": 1})


def test_a_node_that_is_no_longer_overloaded_does_not_wait_for_its_next_poll():
    async def story(world):
        await world.job("a", call(HEALTHY, "work"), schedule="@every 5s")
        world.load.is_high = True
        await world.clock.sleep(6)
        world.recover()
        await world.clock.sleep(3)
        assert world.done["work"]

    run_with_receivers(story, {"engine.poll": 60, "node.max_cpu": 50})
