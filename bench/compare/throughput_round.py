"""One measurement of ``throughput.py``, printed as JSON. It runs on every release since 1.3."""

import asyncio
import contextlib
import gc
import json
import logging
import os
import sys
import tempfile
import time
from datetime import UTC, datetime
from multiprocessing.connection import Connection
from pathlib import Path

import uvloop
from msgspec.structs import replace
lazy from apscheduler.executors.pool import ThreadPoolExecutor
lazy from apscheduler.schedulers.asyncio import AsyncIOScheduler
lazy from apscheduler.schedulers.background import BackgroundScheduler

from bench.shared import steady_callbacks
from bench.shared.default_alert import alert_command, store_alert
from bench.shared.installation import cpu_s, installation
from everbell import Everbell, bootstrap
from everbell.ports.store import NewJob, RunFilter, Store

JOBS = 10_000
LEAD_S = 5
"""The time from storing the jobs of a burst to their slot."""
GIVE_UP_S = 60
SECONDS = 5
"""How long callbacks are counted."""
Figures = dict[str, float]


class Starts:
    """Notes when the jobs of a burst start."""

    def __init__(self, due_s: int) -> None:
        self.due_s = due_s
        self._times_s: list[float] = []

    def note(self) -> None:
        """The function of a job that needs a thread."""
        self._times_s.append(time.time())

    async def note_async(self) -> None:
        """The function of an async job."""
        self._times_s.append(time.time())

    async def wait(self) -> None:
        """Return when all jobs have started."""
        assert time.time() < self.due_s, "storing the jobs took too long"
        while len(self._times_s) < JOBS:
            assert time.time() < self.due_s + GIVE_UP_S, "jobs were lost"
            await asyncio.sleep(0.05)

    def figures(self, used_s: float) -> Figures:
        """Return the figures of the burst, which has used this much CPU time."""
        last_s = max(self._times_s) - self.due_s
        return {"starts/s": round(JOBS / last_s), "CPU": round(used_s / JOBS * 1e6)}


async def add_copies(store: Store, due_s: int, count: int) -> None:
    """Store one-time jobs like the only job. That is several times as fast as ``app.add``."""
    [model] = await store.get_jobs([1])
    schedule = f"@at {datetime.fromtimestamp(due_s, UTC):%Y-%m-%dT%H:%M:%S}Z"
    action = replace(model.definition.action, of=model.name)
    definition = replace(model.definition, schedule=schedule, action=action)
    jobs = [
        NewJob(
            uuid=f"{number:036d}",
            project_id=model.project_id,
            definition=replace(definition, name=f"job-{number}"),
            next_slot_us=due_s * 1_000_000,
        )
        for number in range(count)
    ]
    for first in range(0, count, 1000):
        await store.add_jobs(jobs[first : first + 1000], model.created_us)


async def burst(directory: str) -> Figures:
    """Measure a program with its node, until all results are stored."""
    starts = Starts(0)
    settings = {"engine.max_queue": 2 * JOBS, "node.heartbeat": 1}
    app = Everbell("bench", database=f"sqlite:///{directory}/bench.db", settings=settings)
    app.add(starts.note_async, "0 0 29 2 *", name="model")
    async with app.running():
        await asyncio.sleep(1.2)  # one heartbeat after its start, a program checks its jobs
        await store_alert(app.services.store, project_id=1)
        starts.due_s = int(time.time()) + LEAD_S
        await add_copies(app.services.store, starts.due_s, JOBS)
        gc.collect()
        before_s = time.process_time()
        await starts.wait()
        while await app.services.store.list_runs(RunFilter(states=("claimed", "running")), 1):
            await asyncio.sleep(0.05)
        return starts.figures(time.process_time() - before_s)


async def burst_of_apscheduler(*, has_threads: bool) -> Figures:
    """Measure APScheduler, which stores nothing here: with 20 threads, or on asyncio."""
    logging.disable(logging.CRITICAL)
    starts = Starts(int(time.time()) + LEAD_S - 1)
    options = {"timezone": UTC, "job_defaults": {"misfire_grace_time": None}}
    if has_threads:
        scheduler = BackgroundScheduler(executors={"default": ThreadPoolExecutor(20)}, **options)
    else:
        scheduler = AsyncIOScheduler(**options)
    function = starts.note if has_threads else starts.note_async
    scheduler.start(paused=True)
    for _ in range(JOBS):
        scheduler.add_job(function, "date", run_date=datetime.fromtimestamp(starts.due_s, UTC))
    scheduler.resume()
    gc.freeze()
    before_s = time.process_time()
    await starts.wait()
    scheduler.shutdown(wait=False)
    return starts.figures(time.process_time() - before_s)


def calls_of_node(url: str, pipe: Connection, count: int) -> Figures:
    """Measure a node in its own process, with this many callbacks due each second."""
    action = {"kind": "http", "url": url}
    job = {"schedule": "* * * * * *", "action": action, "misfire": {"policy": "skip"}}
    with installation() as site, site.node() as process:
        site.command(*alert_command())
        site.store(job | {"name": f"busy-{number}"} for number in range(count))
        first_s = int(time.time()) + steady_callbacks.SETTLE_S
        time.sleep(first_s - 0.02 - time.time())
        before_s = cpu_s(process)
        time.sleep(SECONDS)
        used_s = cpu_s(process) - before_s
        time.sleep(1.5)  # late callbacks aren't lost
        pipe.send(range(first_s, first_s + SECONDS))
        late_s = pipe.recv()
    return {
        "p99 ms": round(late_s[len(late_s) * 99 // 100] * 1000),
        "CPU": round(used_s / len(late_s) * 1e6),
        "% sent": round(100 * len(late_s) / (SECONDS * count)),
    }


def measure(workload: str, peer: str) -> Figures:
    """Run one measurement in this process."""
    if workload == "burst" and peer:
        return uvloop.run(burst_of_apscheduler(has_threads=peer.endswith("threads")))
    if workload == "burst":
        # As `app.run()` of that version does.
        sys.setswitchinterval(bootstrap.SWITCH_S)
        if hasattr(bootstrap, "tune_process"):
            bootstrap.tune_process()
        # A program writes its secrets into the working directory, wherever its database is.
        with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
            return uvloop.run(burst(directory))
    # `throughput.py` has written the target's certificate beside that of its authority.
    certificates = Path(os.environ["SSL_CERT_FILE"]).parent if workload == "https" else None
    with steady_callbacks.target(certificates) as (url, pipe):
        if peer:
            bare = uvloop.run(steady_callbacks.bare(url, pipe, SECONDS))
            return {"p99 ms": bare["p99_ms"], "CPU": bare["cpu_us_per_run"]}
        return calls_of_node(url, pipe, 2000 if workload == "overload" else steady_callbacks.JOBS)


if __name__ == "__main__":
    print(json.dumps(measure(*sys.argv[1:])))
