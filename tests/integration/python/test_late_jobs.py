"""A job that a program adds after its start survives a restart like any other.

Such a *late job* isn't in the code yet at the next start. It is then *missing*: it doesn't run, and
the node waits five minutes (`AWAITED_US`) for the program to add it again. Only then is the job
*retired* (disabled). Each `program()` is another process on one database, on the real clock.
"""

import asyncio
import contextlib
import logging
from datetime import UTC, datetime, timedelta

import pytest

from everbell import at, every
from everbell.core import late_jobs
from everbell.core.health.health import Examiner
from everbell.domain import meta_keys
from everbell.domain.health.health import problems
from everbell.domain.times import US
from everbell.integrations import late_jobs as record
from everbell.usecases.jobs import jobs
from support.eventually import eventually

pytestmark = pytest.mark.slow

API_ONLY = {"node.roles": ["api"]}
"""The settings of a process that runs no jobs."""


def backup():
    return "saved"


async def stored(app, name="backup"):
    return await jobs.find(app.services, app.actor, name)


async def add_backup_late_and_stop(program):
    async with program().running() as app:
        await app.add(backup, "@daily").stored()


async def missing_since_after_a_start(program):
    """Start without the late job. Return, by name, since when each late job has been missing."""
    async with program().running() as app:
        job = await stored(app)
        return await late_jobs.read(app.services.store, job.project_id, "shop")


async def test_a_late_job_catches_up_without_a_warning(program, caplog):
    # The job's only slot passes while the program is down.
    async with program().running() as app:
        slot = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=3)
        await app.add(backup, at(slot)).stored()
    await asyncio.sleep((slot - datetime.now(UTC)).total_seconds())
    caplog.clear()

    async with program().running() as app:
        await asyncio.sleep(0.5)  # the node meets the slot before it has the function
        job = app.add(backup, at(slot))

        async def final_states():
            return [run.state for run in await job.runs() if run.finished_us]

        states = await eventually(final_states, within_s=20, poll_s=0.05)

    warnings = [entry.message for entry in caplog.records if entry.levelno >= logging.WARNING]
    assert states == ["succeeded"]
    assert warnings == []


async def test_only_a_late_job_waits_to_be_retired(program):
    first = program()
    first.add(backup, "@daily", name="early")
    async with first.running():
        await first.add(backup, "@daily").stored()

    async with program().running() as app:
        late_job = await stored(app, "backup")

        assert app.report.retired == ("early",)
        assert late_job.enabled


async def test_a_second_start_without_a_late_job_does_not_restart_the_wait(program):
    await add_backup_late_and_stop(program)

    after_first_start = await missing_since_after_a_start(program)
    after_second_start = await missing_since_after_a_start(program)

    not_missing = {"backup": late_jobs.PRESENT}
    assert after_second_start == after_first_start
    assert after_second_start != not_missing


async def test_a_late_job_is_retired_when_the_wait_is_over(program, monkeypatch):
    await add_backup_late_and_stop(program)
    monkeypatch.setattr(record, "AWAITED_US", 1 * US)
    monkeypatch.setattr(record, "ADDING_US", 1 * US)  # the least wait after each start

    async with program(settings={"node.lease": 1}).running() as app:

        async def is_retired():
            return not (await stored(app)).enabled

        await eventually(is_retired, within_s=30, poll_s=0.05)


async def test_an_overdue_run_is_a_problem_only_after_the_wait_for_its_late_job(program):
    # No worker: it would try the run, and an hour later seem to have fallen silent with it.
    async with program(settings=API_ONLY).running() as app:
        await app.add(backup).run_now()

    async with program(settings=API_ONLY).running() as app:
        job = await stored(app)
        now_us = app.services.clock.now_us()
        an_hour_later_us = now_us + 3600 * US
        facts_during_wait = await Examiner(app.services.store, now_us).facts(job)
        facts_after_wait = await Examiner(app.services.store, an_hour_later_us).facts(job)

    # Both are judged when the run is an hour overdue, so only the wait makes the difference.
    assert problems(facts_during_wait, an_hour_later_us) == []
    assert problems(facts_after_wait, an_hour_later_us)


# --- a late job whose function every process has --------------------------------------------------
# The late job `ann` bills a customer each second. The ordinary job `house` calls the same function,
# so any worker could run `ann`, even after the customer was removed.

BILLS = []


async def bill(customer):
    BILLS.append(customer)


@pytest.fixture
def shop(program):
    """Return a function that makes a program whose job `house` has registered ``bill``."""
    BILLS.clear()

    def make(settings=(), **options):
        app = program(settings={"node.lease": 2, **dict(settings)}, **options)
        app.add(bill, every.second, name="house", args=("house",))
        return app

    return make


async def add_customer(app, argument="ann", **options):
    """Add the late job `ann` to a running program, and wait until it is stored."""
    job = app.add(bill, every.second, name="ann", args=(argument,), **options)
    await job.stored()
    return job


async def billed_customers():
    """Return who is billed until the job `house` has run three more times."""
    BILLS.clear()
    await eventually(lambda: BILLS.count("house") >= 3, within_s=30, poll_s=0.05)
    return set(BILLS) - {"house"}


async def test_a_late_job_waits_until_any_process_adds_it_and_gets_the_new_arguments(shop):
    # A process adds the job, requests a run, and stops.
    async with shop(API_ONLY).running() as api:
        job = await add_customer(api, "old", overlap="allow")
        requested = await job.run_now()

    async with shop().running():
        # A worker doesn't run the missing job.
        assert await billed_customers() == set()

        # Another process adds the job with a new argument, which even the requested run gets.
        async with shop(API_ONLY).running() as api:
            job = await add_customer(api, "new", overlap="allow")

            async def has_done_request():
                runs = await job.runs()
                return any(run.id == requested.id and run.state == "succeeded" for run in runs)

            await eventually(has_done_request, within_s=30, poll_s=0.05)
            assert set(BILLS) == {"house", "new"}


async def mark_as_missing_like_release_1_10(app, job):
    """A starting worker of 1.10 stored this mark, even while another process had the job."""
    key = meta_keys.late_jobs(job.project_id, "shop")
    await app.services.store.overwrite_meta(key, f'{{"ann": {job.updated_us}}}')


@pytest.mark.parametrize("options", [{}, {"run_on": "each"}], ids=["one machine", "each machine"])
async def test_a_worker_runs_a_late_job_only_while_the_process_that_added_it_lives(shop, options):
    async def bills_no_customer():
        return not await billed_customers()

    worker = shop()
    async with contextlib.AsyncExitStack() as api_process:
        # The API process adds the job.
        api = await api_process.enter_async_context(shop(API_ONLY).running())
        late_job = await add_customer(api, **options)
        await mark_as_missing_like_release_1_10(api, await late_job.stored())

        async with worker.running():
            # The worker runs the job, despite that mark.
            await eventually(lambda: BILLS.count("ann") >= 4, within_s=30, poll_s=0.05)

            # When the API process stops, so do the bills, but the job isn't retired yet.
            await api_process.aclose()
            await eventually(bills_no_customer, within_s=30, poll_s=0.05)
            job = await stored(worker, "ann")
            assert job.enabled


async def test_a_program_that_retires_nothing_keeps_running_a_late_job(shop):
    async with shop(API_ONLY).running() as api:
        await add_customer(api)

    async with shop(retire=False).running():
        assert await billed_customers() == {"ann"}
