"""A job that a program adds after its start survives a restart like any other."""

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
from everbell.domain.job import US
from everbell.integrations import late_jobs as record
from everbell.usecases.jobs import jobs
from support.eventually import eventually

pytestmark = pytest.mark.slow


def backup():
    return "saved"


async def stored(app, name="backup"):
    return await jobs.find(app.services, app.actor, name)


async def add_late(program, schedule="@daily"):
    async with program().running() as app:
        await app.add(backup, schedule).stored()


async def test_it_catches_up_without_a_warning(program, caplog):
    async with program().running() as app:
        slot = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=3)
        await app.add(backup, at(slot)).stored()
    await asyncio.sleep((slot - datetime.now(UTC)).total_seconds())
    caplog.clear()

    async with program().running() as app:
        await asyncio.sleep(0.5)  # the node meets the slot before it has the function
        job = app.add(backup, at(slot))

        async def states():
            return [run.state for run in await job.runs() if run.finished_us]

        assert await eventually(states, within_s=20, poll_s=0.05) == ["succeeded"]
    assert [it.message for it in caplog.records if it.levelno >= logging.WARNING] == []


async def test_only_a_late_job_waits_to_be_retired(program):
    first = program()
    first.add(backup, "@daily", name="early")
    async with first.running():
        await first.add(backup, "@daily").stored()

    async with program().running() as app:
        assert app.report.retired == ("early",)
        assert (await stored(app)).enabled


async def test_its_wait_counts_from_the_first_start_without_it(program):
    await add_late(program)
    async with program().running() as app:
        first = await late_jobs.read(app.services.store, (await stored(app)).project_id, "shop")

    async with program().running() as app:
        second = await late_jobs.read(app.services.store, (await stored(app)).project_id, "shop")

    assert first == second
    assert second != {"backup": late_jobs.PRESENT}


async def test_it_is_retired_if_it_is_really_gone(program, monkeypatch):
    await add_late(program)
    monkeypatch.setattr(record, "AWAITED_US", US)
    monkeypatch.setattr(record, "ADDING_US", US)

    async with program(settings={"node.lease": 1}).running() as app:

        async def is_retired():
            return not (await stored(app)).enabled

        await eventually(is_retired, within_s=30, poll_s=0.05)


async def test_its_overdue_run_is_no_stall_while_it_is_awaited(program):
    # No worker: it would try the run, and an hour later seem to have fallen silent with it.
    api_only = {"node.roles": ["api"]}
    async with program(settings=api_only).running() as app:
        await app.add(backup).run_now()

    async with program(settings=api_only).running() as app:
        job = await stored(app)
        now_us = app.services.clock.now_us()
        examiner = Examiner(app.services.store, now_us)
        an_hour_later_us = now_us + 3600 * US
        assert problems(await examiner.facts(job), an_hour_later_us) == []

        later_examiner = Examiner(app.services.store, an_hour_later_us)
        assert problems(await later_examiner.facts(job), an_hour_later_us)


BILLS = []
API_ONLY = {"node.roles": ["api"]}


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
    job = app.add(bill, every.second, name="ann", args=(argument,), **options)
    await job.stored()
    return job


async def billed_customers():
    """Return who is billed until the job `house` has run three more times."""
    BILLS.clear()
    await eventually(lambda: BILLS.count("house") >= 3, within_s=30, poll_s=0.05)
    return set(BILLS) - {"house"}


async def test_it_waits_until_any_process_adds_it_with_new_arguments(shop):
    async with shop(API_ONLY).running() as api:
        job = await add_customer(api, "old", overlap="allow")
        requested = await job.run_now()

    async with shop().running():
        assert await billed_customers() == set()

        async with shop(API_ONLY).running() as api:
            job = await add_customer(api, "new", overlap="allow")

            async def has_done_request():
                runs = await job.runs()
                return any(run.id == requested.id and run.state == "succeeded" for run in runs)

            await eventually(has_done_request, within_s=30, poll_s=0.05)
            assert set(BILLS) == {"house", "new"}


@pytest.mark.parametrize("options", [{}, {"run_on": "each"}], ids=["one", "each"])
async def test_a_worker_runs_it_only_while_the_process_that_added_it_lives(shop, options):
    worker = shop()
    async with contextlib.AsyncExitStack() as api_process:
        api = await api_process.enter_async_context(shop(API_ONLY).running())
        job = await (await add_customer(api, **options)).stored()
        # A starting worker of 1.10 writes this.
        key = meta_keys.late_jobs(job.project_id, "shop")
        await api.services.store.overwrite_meta(key, f'{{"ann": {job.updated_us}}}')

        async with worker.running():
            await eventually(lambda: BILLS.count("ann") >= 4, within_s=30, poll_s=0.05)

            await api_process.aclose()

            async def has_stopped():
                return not await billed_customers()

            await eventually(has_stopped, within_s=30, poll_s=0.05)
            assert (await stored(worker, "ann")).enabled


async def test_a_program_that_retires_nothing_keeps_running_it(shop):
    async with shop(API_ONLY).running() as api:
        await add_customer(api)

    async with shop(retire=False).running():
        assert await billed_customers() == {"ann"}
