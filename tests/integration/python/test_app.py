"""Jobs declared in Python code: synchronized with the store, run, started manually, listed.

Each `make()` is another process of a program, by default `shop`. All share one database, and use
the real clock. At its start, a program stores its jobs, and lists the changes in `app.report`. It
*retires* (disables) a stored job that is no longer in its code. The 60 in a wait is a timeout (s).
"""

import asyncio
import logging
import threading
from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from everbell import Context, Everbell, Skip, context, cron, every, on, stopping
from everbell.domain.errors import (
    ConflictError,
    LimitError,
    ScheduleError,
    UserError,
    ValidationError,
)
from everbell.domain.jobs.actions import PythonAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import OnFailure
from everbell.integrations.job import RunHandle
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.eventually import eventually


@pytest.fixture
def make(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def make(name="shop", **more):
        settings = {"node.heartbeat": 0.5, "execution.shutdown_grace": 1}
        return Everbell(name, database="sqlite:///shop.db", settings=settings, **more)

    return make


async def deploy(app):
    """Start and stop a program. Return all jobs in the database, by name."""
    async with app.running():
        page, _ = await app.services.store.list_jobs(jobs.JobFilter(), jobs.Page(limit=100))
        return {job.name: job for job in page}


def with_hourly_job(app, name):
    app.add(print, every.hour, name=name)
    return app


async def run_to_its_end(job):
    handle = await job.run_now()
    return await handle.wait(60)


# --- declaring -----------------------------------------------------------------------------------


def test_the_options_of_the_decorator_become_the_definition(make):
    app = make(timezone="Europe/Stockholm", tags="shop")

    @app.job(
        on.monday.at("10:00PM"),
        retry=3,
        misfire="all",
        timeout=timedelta(minutes=2),
        on_failure=5,
        overlap="queue",
        start=datetime(2030, 1, 1, tzinfo=UTC),
        then="other",
        data={"deep": (1, 2)},
    )
    def report():
        """Count the
        day's sales.

        More.
        """

    definition = report.draft.definition
    assert report.name == "report"
    assert report.schedule == "monday at 10:00PM"
    assert definition.description == "Count the day's sales."
    assert definition.timezone == "Europe/Stockholm"
    assert definition.tags == ("shop",)
    assert definition.retry.max == 3
    assert definition.misfire.policy == "all"
    assert definition.timeout_s == 120.0
    assert definition.on_failure == OnFailure(park_after=5)
    assert definition.start_us == 1_893_456_000_000_000
    assert definition.then[0].job == "other"
    assert definition.data == {"deep": [1, 2]}
    assert report.function.__name__ == "report"
    assert report() is None


@pytest.mark.parametrize(
    ("schedule", "options", "words"),
    [
        ("61 * * * *", {}, "0 to 59"),
        (every.minute, {"timezone": "Mars/Olympus"}, "Mars"),
        (every.minute, {"timeout": -1}, "more than 0"),
        (every.minute, {"limits": "a b"}, "letters"),
        (None, {"timezone": "Mars/Olympus"}, "Mars"),
        (every.minute, {"retries": 3}, "did you mean"),
        (every.minute, {"overlap": "never"}, "never"),
        (every.minute, {"args": (object(),)}, "JSON"),
        (every.minute, {"mode": "fiber"}, "fiber"),
        (every.minute, {"mode": "subprocess"}, "top level of a module"),
    ],
)
def test_invalid_options_are_reported_by_the_decorator(make, schedule, options, words):
    app = make()

    with pytest.raises((ValidationError, ScheduleError)) as caught:
        app.job(schedule, **options)(lambda: None)

    error = caught.value
    details = " ".join(f"{problem.message} {problem.hint}" for problem in error.problems)
    assert words in f"{error} {error.hint} {details}"


def test_a_phrase_that_is_not_a_schedule_is_refused(make):
    app = make()

    with pytest.raises((ValidationError, ScheduleError)):
        app.job("now and then")(lambda: None)


def test_a_second_job_with_the_same_name_is_refused(make):
    app = make()
    app.add(print, name="one")

    with pytest.raises(ValidationError, match="already"):
        app.add(print, name="one")


def test_the_default_name_is_the_module():
    assert Everbell().name == __name__


# --- synchronizing with the store ----------------------------------------------------------------


async def test_deploying_the_same_code_again_changes_nothing(make):
    def with_three_jobs(app):
        app.add(print, every(10).minutes, name="a", args=(1, [2]), kwargs={"sep": "-"}, data=(1,))
        app.add(print, cron("0 2 * * *", "Asia/Tokyo"), name="b", retry=3, then={"job": "a"})
        app.add(print, None, name="c", timeout=5, check=bool, exclude="sat,sun")
        return app

    before = await deploy(with_three_jobs(make()))
    restarted = with_three_jobs(make())

    after = await deploy(restarted)

    assert sorted(before) == ["a", "b", "c"]
    assert restarted.report.unchanged == 3
    assert after == before


async def test_new_code_changes_a_job_but_keeps_the_changes_of_an_operator(make):
    def override_and_disable(job):
        return Draft(definition=replace(job.definition, override="0 3 * * *"), enabled=False)

    old = with_hourly_job(make(), "a")
    async with old.running():
        job = await old.jobs["a"].stored()
        await jobs.change(old.services, LOCAL, job.id, override_and_disable)
    new = make()
    new.add(print, every(2).hours, name="a", retry=1)

    job = (await deploy(new))["a"]

    assert new.report.changed == ("a",)
    assert job.definition.schedule == "every 2 hours"
    assert job.definition.retry.max == 1
    assert job.definition.override == "0 3 * * *"
    assert not job.enabled


async def test_a_job_that_left_the_code_is_disabled_with_the_reason(make):
    await deploy(with_hourly_job(make(), "a"))
    without_job = make()

    job = (await deploy(without_job))["a"]

    assert without_job.report.retired == ("a",)
    assert not job.enabled
    assert "no longer in the code" in job.definition.action.retired


async def test_a_job_is_retired_only_once_and_returns_with_its_code(make):
    await deploy(with_hourly_job(make(), "a"))
    await deploy(make())

    # A second start without the job has nothing to retire.
    restarted = make()
    await deploy(restarted)
    assert restarted.report.retired == ()

    # The job returns to the code.
    job = (await deploy(with_hourly_job(make(), "a")))["a"]
    assert job.enabled
    assert job.definition.action.retired == ""

    # It stays enabled when a program with `retire=False` lacks it.
    job = (await deploy(make(retire=False)))["a"]
    assert job.enabled


async def test_a_program_does_not_retire_the_jobs_of_another(make):
    await deploy(with_hourly_job(make("one"), "a"))

    stored = await deploy(with_hourly_job(make("two"), "b"))

    assert sorted(stored) == ["a", "b"]
    assert stored["a"].enabled is True
    assert stored["b"].enabled is True


async def test_the_job_name_of_another_program_is_refused_only_in_the_same_project(make):
    await deploy(with_hourly_job(make("one"), "a"))
    in_same_project = with_hourly_job(make("two"), "a")
    in_other_project = with_hourly_job(make("two", project="fresh"), "a")

    with pytest.raises(ConflictError, match="this program didn't create") as caught:
        await deploy(in_same_project)
    await deploy(in_other_project)

    assert caught.value.hint
    assert in_other_project.report.created == ("a",)


async def test_a_process_without_the_function_can_disable_and_override_its_job(make):
    def override(job):
        return Draft(definition=replace(job.definition, override="0 4 * * *"))

    await deploy(with_hourly_job(make(), "a"))

    async with make("other", retire=False).running() as other:
        job = await jobs.find(other.services, LOCAL, "a")
        await jobs.set_enabled(other.services, LOCAL, job.id, False)
        changed = await jobs.change(other.services, LOCAL, job.id, override)

    assert changed.definition.override == "0 4 * * *"


async def test_a_job_for_an_undeclared_function_is_refused_with_the_setting_to_allow_it(make):
    await deploy(with_hourly_job(make(), "a"))
    action = PythonAction(function="os:system", args=("id",))
    draft = Draft(definition=Definition(name="evil", action=action))

    async with make("other", retire=False).running() as other:
        with pytest.raises(ValidationError) as caught:
            await jobs.create(other.services, LOCAL, [draft])

    assert "python.allow" in caught.value.hint


# --- running -------------------------------------------------------------------------------------


async def test_a_manual_run_gets_its_context_and_stores_its_result_and_output(make):
    app = make()

    @app.job
    async def add(a, b=1, *, it: Context):
        print("adding", it.run_id == context().run_id)
        logging.getLogger("shop").warning("careful")
        return {"sum": a + b, "trigger": it.trigger, "attempt": it.attempt, "job": it.job}

    async with app.running():
        handle = await add.run_now(a=4)
        result = await handle.result(60)
        output = await handle.output()
        latest_run, *_ = await add.runs()

    assert result == {"sum": 5, "trigger": "manual", "attempt": 1, "job": "add"}
    assert "adding True" in output
    assert "careful" in output
    assert latest_run.id == handle.id
    with pytest.raises(LookupError):  # there is no context outside a run
        context()


async def test_blocking_calls_work_only_in_another_thread_of_a_running_program(make):
    app = make()

    @app.job
    def double(n):
        return 2 * n

    def run_and_block():
        return double.run_now_sync(n=21).result_sync(5)

    with pytest.raises(ConflictError, match="is not running"):
        run_and_block()

    async with app.running():
        assert await asyncio.to_thread(run_and_block) == 42

        with pytest.raises(ConflictError, match="would block it"):  # on the node's event loop
            run_and_block()


async def test_an_exception_fails_the_run(make):
    app = make()

    @app.job
    def bad():
        raise ValueError("no stock")

    async with app.running():
        run = await run_to_its_end(bad)

    assert run.state == "failed"
    assert run.error == "ValueError: no stock"


async def test_raising_skip_skips_the_run_with_a_reason(make):
    app = make()

    @app.job
    def idle():
        raise Skip("shop is closed")

    async with app.running():
        run = await run_to_its_end(idle)

    assert run.state == "skipped"
    assert run.reason == "shop is closed"


async def test_a_run_that_exceeds_its_timeout_times_out_and_has_no_result(make):
    app = make()

    @app.job(timeout=0.2)
    def slow():
        while not stopping():
            threading.Event().wait(0.01)

    async with app.running():
        first_run = await run_to_its_end(slow)
        assert first_run.state == "timed_out"

        second_handle = await slow.run_now()
        with pytest.raises(ConflictError, match="timed_out"):
            await second_handle.result(60)


async def test_a_run_that_outlasts_a_wait_can_be_cancelled(make):
    app = make()

    @app.job
    async def forever():
        await asyncio.Event().wait()

    async with app.running():
        handle = await forever.run_now()
        with pytest.raises(TimeoutError):
            await handle.wait(0.3)

        await handle.cancel()
        run = await handle.wait(60)

    assert run.state == "cancelled"


@pytest.mark.parametrize(
    ("value", "error"),
    [
        pytest.param("x" * 300_000, LimitError, id="too large"),
        pytest.param(object(), ValidationError, id="not JSON"),
    ],
)
async def test_a_parameter_that_cannot_be_stored_is_refused(make, value, error):
    app = make()
    job = app.add(lambda: None, name="idle")

    async with app.running():
        with pytest.raises(error):
            await job.run_now(x=value)


async def test_a_retry_has_the_parameters_of_its_run(make):
    app = make()

    @app.job
    def echo(word="none"):
        return word

    async with app.running():
        original = await echo.run_now(word="bell")
        assert await original.result(60) == "bell"

        retry = await runs.retry(app.services, LOCAL, original.id, repeat=True)

        assert await RunHandle(app, retry.key).result(60) == "bell"


async def test_each_slot_runs_once_until_a_hold_stops_the_job(make):
    app = make()
    slots = []

    @app.job(every(1).seconds)
    def tick(it: Context):
        slots.append(it.slot)

    async with app.running():
        await eventually(lambda: len(slots) >= 2, within_s=20, poll_s=0.05)

        await holds.add(app.services, LOCAL, "all", reason="pause")
        runs_before_hold = len(slots)
        await asyncio.sleep(1.5)

        assert len(slots) <= runs_before_hold + 1  # one run may have been about to start
    assert len(set(slots)) == len(slots)


async def test_a_program_can_be_started_again_only_after_it_has_stopped(make):
    app = make()

    async with app.running():
        with pytest.raises(ConflictError, match="already"):
            async with app.running():
                pass

    async with app.running():
        assert app.node is not None


async def test_a_program_with_a_database_in_memory_runs_jobs_without_files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    app = Everbell("shop", database="memory:")
    job = app.add(lambda: 1, name="one")

    async with app.running():
        handle = await job.run_now()
        result = await handle.result(60)

    assert result == 1
    assert list(tmp_path.iterdir()) == []


async def test_a_lost_secrets_file_is_not_replaced(make, tmp_path):
    await deploy(make())
    (tmp_path / ".everbell").unlink()

    with pytest.raises(UserError) as caught:
        await deploy(make())

    assert "backup" in caught.value.hint
