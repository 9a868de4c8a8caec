"""With the middleware, jobs run only while what the application's handlers open is there."""

import asyncio
import contextlib

import pytest
from fastapi import FastAPI

from everbell import every
from everbell.bootstrap import host_pause
from everbell.core.attempts import stop_signals

pytestmark = pytest.mark.slow


@contextlib.asynccontextmanager
async def served(jobs, on_startup, on_shutdown):
    """Do what a server does with an application that has these handlers."""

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
        await asyncio.sleep(1.2)
        events.append("opened")

    async def close_client():
        events.append("closed")
        await asyncio.sleep(1.2)

    async with served(jobs, open_client, close_client):
        await is_running.wait()

    assert events[0] == "opened"
    assert events[-1] == "closed"


@pytest.mark.parametrize("way", ["handle", "thread", "own event"])
async def test_a_handler_can_wait_for_a_run(program, monkeypatch, way):
    monkeypatch.setattr(host_pause, "AFTER_REQUEST_S", 0.2 if way == "own event" else 600)
    jobs = program()
    calls = asyncio.Queue()

    @jobs.job(overlap="allow")
    async def warm_up():
        await calls.put("called")

    async def handler():
        handle = await warm_up.run_now()
        if way == "handle":
            await handle.wait()
        elif way == "thread":
            await asyncio.to_thread(handle.wait_sync)
        waits.append(await calls.get())

    waits = []
    async with served(jobs, handler, handler):
        pass

    assert waits == ["called", "called"]


async def test_a_run_that_a_shutdown_handler_requests_still_starts(program):
    jobs = program()
    is_flushed = asyncio.Event()

    @jobs.job
    async def flush():
        is_flushed.set()

    async def request_flush():
        await flush.run_now()
        assert not jobs.node.engine.run_loop.waits_for_host
        await is_flushed.wait()

    async with served(jobs, lambda: asyncio.sleep(0), request_flush):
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

    async with served(jobs, lambda: asyncio.sleep(0), end_job):
        handle = await listen.run_now()
        await is_running.wait()

    async with jobs.running():
        run = await handle.run()
    assert run.state == "succeeded"
    assert run.attempt == 1


@pytest.mark.parametrize("needs_pool", [False, True])
async def test_a_long_job_neither_delays_the_shutdown_handlers_nor_is_lost(
    program, monkeypatch, needs_pool
):
    monkeypatch.setattr(host_pause, "BEFORE_HANDLERS_S", 0.1, raising=False)
    jobs = program(settings={"execution.shutdown_grace": 600})
    is_running, is_closed = asyncio.Event(), asyncio.Event()
    events = []

    @jobs.job
    async def export():
        events.append("started")
        if not is_running.is_set():
            is_running.set()
            await is_closed.wait()
            await asyncio.sleep(host_pause.LAST_GRACE_S + 0.2)
            if needs_pool:
                raise ConnectionError("the pool is closed")
        events.append("exported")

    async def close_pool():
        events.append("closed")
        is_closed.set()

    async with served(jobs, lambda: asyncio.sleep(0), close_pool):
        handle = await export.run_now()
        await is_running.wait()
    async with jobs.running():
        await handle.wait()

    repetition = ["started"] if needs_pool else []
    assert events == ["started", "closed", *repetition, "exported"]


@pytest.mark.parametrize("way", ["request", "wait", "own thread"])
async def test_a_run_that_a_job_requests_does_not_start_during_the_shutdown_handlers(
    program, monkeypatch, way
):
    monkeypatch.setattr(host_pause, "AFTER_REQUEST_S", 600)
    monkeypatch.setattr(host_pause, "BEFORE_HANDLERS_S", 0.1)
    jobs = program(settings={"execution.shutdown_grace": 1})
    is_running, is_closed, is_requested = asyncio.Event(), asyncio.Event(), asyncio.Event()
    handles = []

    @jobs.job
    async def send_invoice():
        if is_closed.is_set():
            raise ConnectionError("the pool is closed")

    @jobs.job
    async def bill_customers():
        if not is_running.is_set():
            is_running.set()
            await is_closed.wait()
            if way == "own thread":
                loop = asyncio.get_running_loop()
                handles.append(await loop.run_in_executor(None, send_invoice.run_now_sync))
            else:
                handles.append(await send_invoice.run_now())
            is_requested.set()
            if way == "wait":
                await handles[0].wait()

    async def close_pool():
        is_closed.set()
        await is_requested.wait()
        await asyncio.sleep(1)

    async with served(jobs, lambda: asyncio.sleep(0), close_pool):
        await bill_customers.run_now()
        await is_running.wait()
    is_closed.clear()
    async with jobs.running():
        run = await handles[0].wait()

    assert run.state == "succeeded"
    assert run.attempt == 1


async def test_a_shutdown_handler_can_wait_for_a_job_that_waits_for_a_run(program, monkeypatch):
    monkeypatch.setattr(host_pause, "BEFORE_HANDLERS_S", 0.1)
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
    async with served(jobs, lambda: asyncio.sleep(0), wait_for_report):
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
        runs.append(await (await flush.run_now()).wait())

    async with served(jobs, lambda: asyncio.sleep(0), wait_for_flush):
        pass

    assert [(run.state, run.attempt) for run in runs] == [("failed", 1)]


async def test_a_job_that_a_handler_breaks_is_repeated_if_the_handler_requests_a_run(
    program, monkeypatch
):
    monkeypatch.setattr(host_pause, "BEFORE_HANDLERS_S", 0.1)
    monkeypatch.setattr(stop_signals, "HANDLERS_S", 600, raising=False)
    jobs = program()
    is_running, is_closed, has_failed = asyncio.Event(), asyncio.Event(), asyncio.Event()

    @jobs.job
    async def export():
        if not is_running.is_set():
            is_running.set()
            await is_closed.wait()
            has_failed.set()
            raise ConnectionError("the pool is closed")

    @jobs.job
    async def flush():
        pass

    async def flush_and_close_pool():
        await flush.run_now()
        is_closed.set()
        await has_failed.wait()
        await asyncio.sleep(0.5)  # the node has time to store a failure

    async with served(jobs, lambda: asyncio.sleep(0), flush_and_close_pool):
        handle = await export.run_now()
        await is_running.wait()
    async with jobs.running():
        run = await handle.wait()

    assert run.state == "succeeded"
    assert run.attempt == 2


async def test_a_shutdown_handler_can_wait_for_a_running_job_that_fails(program, monkeypatch):
    monkeypatch.setattr(host_pause, "BEFORE_HANDLERS_S", 0.1)
    monkeypatch.setattr(stop_signals, "HANDLERS_S", 0.2, raising=False)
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

    async with served(jobs, lambda: asyncio.sleep(0), close_pool_and_wait):
        handle = await export.run_now()
        await is_running.wait()

    assert ended_runs[0].state == "failed"
