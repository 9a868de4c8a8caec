"""With the middleware, jobs run only while what the application's handlers open is there.

A FastAPI application has a startup and a shutdown *handler*, which open and close things such as a
connection pool. The node pauses while they run. Tests use the real clock, and patch these limits:

- `BEFORE_HANDLERS_S`: how long a shutdown waits for running jobs before it calls the handler.
- `AFTER_REQUEST_S`: how long the pause lasts once a handler may be waiting for a run.
- `HANDLERS_S`: how long a job's failure waits for the end of the shutdown handler. If the handler
  ends in that time, the failure doesn't count, and the run is repeated.

`async with jobs.running()` after `served` stands for the next start of the application.
"""

import asyncio
import contextlib

import pytest
from fastapi import FastAPI

from everbell import every
from everbell.bootstrap import host_pause
from everbell.core.attempts import stop_signals

pytestmark = pytest.mark.slow

NEVER_S = 600
"""A limit that no test reaches, because `served` times out after 40 seconds."""


@pytest.fixture
def early_shutdown_handler(monkeypatch):
    """Call the shutdown handler after 0.1 seconds, even if a job is still running."""
    monkeypatch.setattr(host_pause, "BEFORE_HANDLERS_S", 0.1)


async def do_nothing(*_):
    await asyncio.sleep(0)


async def wait_on_the_loop(handle):
    await handle.wait()


async def wait_in_a_thread(handle):
    await asyncio.to_thread(handle.wait_sync)


async def request_on_the_loop(job):
    return await job.run_now()


async def request_in_a_thread(job):
    return await asyncio.get_running_loop().run_in_executor(None, job.run_now_sync)


@contextlib.asynccontextmanager
async def served(jobs, on_startup, on_shutdown):
    """Start an application with these handlers on entry, and shut it down on exit."""

    @contextlib.asynccontextmanager
    async def lifespan(_):
        await on_startup()
        yield
        await on_shutdown()

    web = FastAPI(lifespan=lifespan)
    web.add_middleware(jobs.middleware)
    messages, answers = asyncio.Queue(), asyncio.Queue()
    task = asyncio.create_task(web({"type": "lifespan"}, messages.get, answers.put))
    async with asyncio.timeout(40):
        await messages.put({"type": "lifespan.startup"})
        assert await answers.get() == {"type": "lifespan.startup.complete"}
        yield
        await messages.put({"type": "lifespan.shutdown"})
        assert await answers.get() == {"type": "lifespan.shutdown.complete"}
        await task


async def test_jobs_run_between_the_handlers(program):
    jobs = program()
    events = []
    is_running = asyncio.Event()

    @jobs.job(every.second, overlap="allow")
    async def remind():
        events.append("job")
        is_running.set()
        await asyncio.sleep(0.5)
        events.append("job")

    async def open_client():
        await remind.run_now()
        await asyncio.sleep(1.2)  # a slot becomes due during each handler
        events.append("opened")

    async def close_client():
        events.append("closed")
        await asyncio.sleep(1.2)

    async with served(jobs, open_client, close_client):
        await is_running.wait()

    assert events[0] == "opened"
    assert events[-1] == "closed"


@pytest.mark.parametrize(
    ("wait_for_run", "after_request_s"),
    [
        pytest.param(wait_on_the_loop, NEVER_S, id="a wait ends the pause"),
        pytest.param(wait_in_a_thread, NEVER_S, id="a wait in a thread ends the pause"),
        pytest.param(do_nothing, 0.2, id="the limit ends the pause if it waits only for a queue"),
    ],
)
async def test_a_handler_can_wait_for_a_run(program, monkeypatch, wait_for_run, after_request_s):
    monkeypatch.setattr(host_pause, "AFTER_REQUEST_S", after_request_s)
    jobs = program()
    calls = asyncio.Queue()

    @jobs.job(overlap="allow")
    async def warm_up():
        await calls.put("called")

    async def handler():
        handle = await warm_up.run_now()
        await wait_for_run(handle)
        received.append(await calls.get())

    received = []
    async with served(jobs, on_startup=handler, on_shutdown=handler):
        pass

    assert received == ["called", "called"]


async def test_a_run_that_a_shutdown_handler_requests_still_starts(program):
    jobs = program()
    is_flushed = asyncio.Event()

    @jobs.job
    async def flush():
        is_flushed.set()

    async def request_flush():
        await flush.run_now()
        assert not jobs.node.engine.run_loop.waits_for_host  # the request has ended the pause
        await is_flushed.wait()

    async with served(jobs, do_nothing, request_flush):
        assert not is_flushed.is_set()


async def test_a_shutdown_handler_can_end_a_job_that_outlasts_the_grace(program):
    jobs = program(settings={"execution.shutdown_grace": 1})
    is_running, may_end = asyncio.Event(), asyncio.Event()

    @jobs.job
    async def listen():
        is_running.set()
        await may_end.wait()

    async def end_job():
        may_end.set()

    async with served(jobs, do_nothing, end_job):
        handle = await listen.run_now()
        await is_running.wait()

    async with jobs.running():
        run = await handle.run()
    assert run.state == "succeeded"
    assert run.attempt == 1


@pytest.mark.parametrize(
    ("needs_pool", "expected_events"),
    [
        pytest.param(False, ["started", "closed", "exported"], id="the job finishes"),
        pytest.param(True, ["started", "closed", "started", "exported"], id="the job is repeated"),
    ],
)
async def test_a_long_job_neither_delays_the_shutdown_handlers_nor_is_lost(
    program, early_shutdown_handler, needs_pool, expected_events
):
    jobs = program(settings={"execution.shutdown_grace": NEVER_S})
    is_running, is_closed = asyncio.Event(), asyncio.Event()
    events = []

    @jobs.job
    async def export():
        events.append("started")
        is_first_attempt = not is_running.is_set()
        if is_first_attempt:
            is_running.set()
            await is_closed.wait()
            # Outlast the least time that a job gets after the handler.
            await asyncio.sleep(host_pause.LAST_GRACE_S + 0.2)
            if needs_pool:
                raise ConnectionError("the pool is closed")
        events.append("exported")

    async def close_pool():
        events.append("closed")
        is_closed.set()

    # The application shuts down while the export runs.
    async with served(jobs, do_nothing, close_pool):
        handle = await export.run_now()
        await is_running.wait()

    # The next start repeats the export if it has failed.
    async with jobs.running():
        await handle.wait()

    assert events == expected_events


@pytest.mark.parametrize(
    ("request_run", "wait_for_run"),
    [
        pytest.param(request_on_the_loop, do_nothing, id="request"),
        pytest.param(request_on_the_loop, wait_on_the_loop, id="request and wait"),
        pytest.param(request_in_a_thread, do_nothing, id="request in a thread"),
    ],
)
async def test_a_run_that_a_job_requests_does_not_start_during_the_shutdown_handlers(
    program, monkeypatch, early_shutdown_handler, request_run, wait_for_run
):
    monkeypatch.setattr(host_pause, "AFTER_REQUEST_S", NEVER_S)
    jobs = program(settings={"execution.shutdown_grace": 1})
    is_running, is_closed, is_requested = asyncio.Event(), asyncio.Event(), asyncio.Event()
    invoice_handles = []

    @jobs.job
    async def send_invoice():
        if is_closed.is_set():
            raise ConnectionError("the pool is closed")

    @jobs.job
    async def bill_customers():
        is_first_attempt = not is_running.is_set()
        if is_first_attempt:
            is_running.set()
            await is_closed.wait()
            handle = await request_run(send_invoice)
            invoice_handles.append(handle)
            is_requested.set()
            await wait_for_run(handle)

    async def close_pool():
        is_closed.set()
        await is_requested.wait()
        await asyncio.sleep(1)  # time for the node to start the invoice, which it must not do

    # The billing starts, the shutdown handler closes the pool, and the billing requests an invoice.
    async with served(jobs, do_nothing, close_pool):
        await bill_customers.run_now()
        await is_running.wait()

    # The invoice's first attempt comes at the next start, when the pool is open again.
    is_closed.clear()
    async with jobs.running():
        invoice_run = await invoice_handles[0].wait()

    assert invoice_run.state == "succeeded"
    assert invoice_run.attempt == 1


async def test_a_shutdown_handler_can_wait_for_a_job_that_waits_for_a_run(
    program, monkeypatch, early_shutdown_handler
):
    monkeypatch.setattr(host_pause, "AFTER_REQUEST_S", 0.2)
    jobs = program()
    is_running, is_closing = asyncio.Event(), asyncio.Event()
    results = asyncio.Queue()

    @jobs.job
    async def count_orders():
        return 7

    @jobs.job
    async def report():
        is_running.set()
        await is_closing.wait()
        handle = await count_orders.run_now()
        await results.put(await handle.result())

    async def wait_for_report():
        is_closing.set()
        received.append(await results.get())

    received = []
    async with served(jobs, do_nothing, wait_for_report):
        await report.run_now()
        await is_running.wait()

    assert received == [7]


async def test_a_run_that_a_shutdown_handler_waits_for_can_fail(program):
    jobs = program()
    runs = []

    @jobs.job
    async def flush():
        raise ConnectionError

    async def wait_for_flush():
        handle = await flush.run_now()
        runs.append(await handle.wait())

    async with served(jobs, do_nothing, wait_for_flush):
        pass

    [run] = runs
    assert run.state == "failed"
    assert run.attempt == 1


async def test_a_job_that_a_handler_breaks_is_repeated_if_the_handler_requests_a_run(
    program, monkeypatch, early_shutdown_handler
):
    monkeypatch.setattr(stop_signals, "HANDLERS_S", NEVER_S)
    jobs = program()
    is_running, is_closed, has_failed = asyncio.Event(), asyncio.Event(), asyncio.Event()

    @jobs.job
    async def export():
        is_first_attempt = not is_running.is_set()
        if is_first_attempt:
            is_running.set()
            await is_closed.wait()
            has_failed.set()
            raise ConnectionError("the pool is closed")

    @jobs.job
    async def flush():
        pass

    async def flush_and_close_pool():
        await flush.run_now()  # this ends the pause
        is_closed.set()
        await has_failed.wait()
        await asyncio.sleep(0.5)  # the node has time to store a failure

    # The export starts, the shutdown handler closes the pool, and the export fails on that.
    async with served(jobs, do_nothing, flush_and_close_pool):
        handle = await export.run_now()
        await is_running.wait()

    # The next start repeats the export, although the job has no retries.
    async with jobs.running():
        run = await handle.wait()

    assert run.state == "succeeded"
    assert run.attempt == 2


async def test_a_shutdown_handler_can_wait_for_a_running_job_that_fails(
    program, monkeypatch, early_shutdown_handler
):
    monkeypatch.setattr(stop_signals, "HANDLERS_S", 0.2)
    jobs = program()
    is_running, is_closed = asyncio.Event(), asyncio.Event()
    ended_runs = []

    @jobs.job
    async def export():
        is_running.set()
        await is_closed.wait()
        raise ConnectionError("the pool is closed")

    @jobs.job
    async def flush():
        pass

    async def close_pool_and_wait():
        await flush.run_now()
        is_closed.set()
        ended_runs.append(await handle.wait())

    async with served(jobs, do_nothing, close_pool_and_wait):
        handle = await export.run_now()
        await is_running.wait()

    [export_run] = ended_runs
    assert export_run.state == "failed"
