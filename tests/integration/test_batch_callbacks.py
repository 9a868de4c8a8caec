"""A storm of callbacks through a whole node: real store, real sockets, every run accounted for.

150 jobs are due in the same second, on the real clock. They have `batch=True`, so the node sends up
to `batch_max` of their runs in one request, which is called a *chunk*.
"""

import asyncio
import contextlib
import os
import time
from typing import NamedTuple

import msgspec
import pytest
from aiohttp import web

from everbell.config.schema import Callbacks, Settings
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Retry
from everbell.domain.projects.project import Project
from everbell.domain.times import US, iso
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.cluster.heartbeat import Identity
from everbell.engine.node import NodeEngine
from everbell.executors.http.executor import HttpExecutor
from everbell.executors.output import BoundedSink
from everbell.ports.store import NewJob, RunFilter
from everbell.stores.sqlite import SqliteStore
from everbell.system import SystemClock, SystemEntropy
from everbell.telemetry.load import SystemLoad

JOBS = 150


class Chunk(NamedTuple):
    id: str
    runs: list[dict]
    arrived_s: float


@contextlib.asynccontextmanager
async def target(first_statuses):
    """Respond with each status in turn, then with 200. Yield the URL and the received chunks."""
    received = []

    async def handle(request):
        callbacks = msgspec.json.decode(await request.read())
        runs = [callback["run"] for callback in callbacks]
        received.append(Chunk(request.headers["x-payload-chunk-id"], runs, time.monotonic()))
        return web.Response(status=first_statuses.pop(0) if first_statuses else 200, text="ok")

    app = web.Application()
    app.router.add_post("/hook", handle)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    try:
        yield f"http://127.0.0.1:{site._server.sockets[0].getsockname()[1]}/hook", received
    finally:
        await runner.cleanup()


@contextlib.asynccontextmanager
async def node(path, callbacks):
    """Yield the dependencies of a node, and its engine, which hasn't started yet."""
    store, clock = await SqliteStore.open(path), SystemClock()
    executor = HttpExecutor(callbacks, clock, "everbell/test")
    world = NodeDependencies(
        store=store,
        clock=clock,
        entropy=SystemEntropy(),
        load=SystemLoad(),
        executors={"http": executor},
        new_sink=lambda _: BoundedSink(65536),
        secret_key=b"k" * 32,
    )
    identity = Identity(name="n", host="h", pid=os.getpid(), version="0", workers=100)
    engine = NodeEngine(Settings(callbacks=callbacks), world, identity)
    try:
        yield world, engine
    finally:
        await engine.stop(1)
        await executor.close()
        await store.close()


async def add_jobs(world, action, count, **more):
    """Add jobs that all run once, within two seconds."""
    now = world.clock.now_us()
    made = Project(id=0, uuid="p", name="p", description="", created_us=now, updated_us=now)
    project = await world.store.add_project(made)
    fresh = []
    for number in range(count):
        definition = Definition(
            name=f"j{number}",
            schedule=f"@at {iso(now // US * US + 2 * US)}",
            action=action,
            **more,
        )
        compiled = compile_schedule(definition, str(number), now)
        slot = compiled.next_us(now)
        job = NewJob(
            uuid=f"{number}", project_id=project.id, definition=definition, next_slot_us=slot
        )
        fresh.append(job)
    await world.store.add_jobs(fresh, now)


async def ended_runs(world, count):
    """Wait until this many runs have succeeded or failed, and return them."""
    async with asyncio.timeout(20):
        while True:
            rows = await world.store.list_runs(RunFilter(states=("succeeded", "failed")), 1000)
            if len(rows) >= count:
                return rows
            await asyncio.sleep(0.05)


def runs_in(chunks):
    return [run for chunk in chunks for run in chunk.runs]


@pytest.mark.e2e
@pytest.mark.slow
async def test_the_runs_of_a_failed_chunk_are_retried_together_in_new_chunks(tmp_path):
    callbacks = Callbacks(batch_max=40)
    async with (
        target(first_statuses=[503, 500]) as (url, chunks),
        node(tmp_path / "a.db", callbacks) as (world, engine),
    ):
        action = HttpAction(url=url, batch=True)
        await add_jobs(world, action, JOBS, retry=Retry(max=2, delay_s=0.2))

        await engine.start()
        runs = await ended_runs(world, JOBS)
        output_parts = await world.store.read_output(runs[0].key, runs[0].attempt, 0, 1000)

    # Every run has succeeded, and a run's output has the response to its chunk.
    states = {run.state for run in runs}
    run_keys = {run.key for run in runs}
    output = b"".join(part.data for part in output_parts)
    assert states == {"succeeded"}
    assert len(run_keys) == JOBS
    assert b"HTTP 200 OK\nok" in output

    # There is one retry for each run of the two failed chunks, at the target and in the database.
    failed = runs_in(chunks[:2])
    received_retries = [run for run in runs_in(chunks) if run["attempt"] == 2]
    stored_retries = [run for run in runs if run.attempt == 2]
    assert len(received_retries) == len(failed)
    assert len(stored_retries) == len(failed)

    # The retries share chunks too. No chunk exceeds `batch_max`, and each has its own id.
    chunk_sizes = [len(chunk.runs) for chunk in chunks]
    chunk_ids = {chunk.id for chunk in chunks}
    assert len(chunks) < JOBS / 5
    assert max(chunk_sizes) <= 40
    assert len(chunk_ids) == len(chunks)


@pytest.mark.e2e
@pytest.mark.slow
async def test_every_run_is_delivered_after_enough_failures_to_open_the_breaker(tmp_path):
    """Two failures in a row open the circuit breaker, which pauses requests for half a second."""
    callbacks = Callbacks(batch_max=20, breaker_failures=2, breaker_open=0.5)
    async with (
        target(first_statuses=[503, 503]) as (url, chunks),
        node(tmp_path / "b.db", callbacks) as (world, engine),
    ):
        action = HttpAction(url=url, batch=True)
        await add_jobs(world, action, JOBS, retry=Retry(max=4))

        await engine.start()
        runs = await ended_runs(world, JOBS)

    states = {run.state for run in runs}
    accepted_chunks = chunks[2:]
    delivered_ids = [run["id"] for run in runs_in(accepted_chunks)]
    assert states == {"succeeded"}
    assert len(delivered_ids) >= JOBS
    assert len(set(delivered_ids)) == JOBS


@pytest.mark.e2e
@pytest.mark.slow
async def test_a_failed_chunk_opens_the_breaker_and_its_retry_waits(tmp_path):
    open_s = 1.5
    callbacks = Callbacks(breaker_failures=1, breaker_open=open_s)
    async with (
        target(first_statuses=[503]) as (url, chunks),
        node(tmp_path / "b.db", callbacks) as (world, engine),
    ):
        action = HttpAction(url=url, batch=True)
        await add_jobs(world, action, 1, retry=Retry(max=1, delay_s=0))

        await engine.start()
        await ended_runs(world, 1)

    failed, retried = chunks
    assert retried.arrived_s - failed.arrived_s >= open_s
