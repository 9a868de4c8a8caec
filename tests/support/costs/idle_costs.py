"""Counts what an idle node, and `job list`, cost the database: steps in SQLite, rows in PostgreSQL.

A whole node runs in virtual time on SQLite. PostgreSQL can't follow that time, so it gets a copy
of the data, and the same calls of the store.
"""

import asyncio
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import psycopg
from msgspec.structs import replace

from everbell import Everbell
from everbell.bootstrap.assembly import Machine, assemble
from everbell.bootstrap.migration import open_sides
from everbell.bootstrap.node_api import create_api
from everbell.bootstrap.node_start import start_watches
from everbell.config.loader import load_settings
from everbell.config.schema import NodeSettings, Settings
from everbell.config.secrets import Secrets
from everbell.domain.holds import Hold
from everbell.domain.times import US
from everbell.executors.registry import build_executors
from everbell.stores.postgres import PostgresStore
from everbell.system import SystemClock
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad, VirtualLoop
from everbell.usecases.alerts import alerts
from everbell.usecases.database.migration import move
from everbell.usecases.offload import InPlace
from everbell.usecases.projects.projects import make_default
from support.callers.asgi import AsgiClient
from support.contracts.making import new_job
from support.costs.metered import Call, MeteredSqlite
from support.processes.nodes import until

JOBS = 200
HOUR_US = 3600 * US
SETTLE_S = (alerts.CHECKS_PER_PARKED_SCAN - 0.5) * alerts.PERIOD_S
"""A node cleans up at its start, and reads some things only in its first minutes. The minute after
this time includes a search for parked jobs."""
ACTION = {"kind": "http", "url": "https://example.com/"}
FAR = "@every 1000h"
ROWS_READ = (
    "SELECT (SELECT coalesce(sum(seq_tup_read), 0) FROM pg_stat_user_tables)"
    " + (SELECT coalesce(sum(idx_tup_read), 0) FROM pg_stat_user_indexes)"
)
OTHER_SESSIONS = (
    "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()"
    " AND backend_type = 'client backend' AND pid <> pg_backend_pid()"
)


class Amounts(NamedTuple):
    """How much of each kind of data a database has, besides the jobs that have its runs."""

    history: int = 50
    future_runs: int = 50
    held_runs: int = 50
    failed_work: int = 20
    projects: int = 2
    dead_nodes: int = 10
    overdue_held_runs: int = 0
    """Each poll still reads their index, so they have a test of their own."""
    idle_jobs: int = 0
    """`job list` counts them for its total, so they are compared separately."""


@dataclass
class Activity:
    """The calls of the store that something made, and SQLite's steps for each verb."""

    calls: list[Call] = field(default_factory=list)
    steps: Counter[str] = field(default_factory=Counter)


class _Recorder(MeteredSqlite):
    """A metered store that also notes its calls."""

    def __init__(self, store):
        super().__init__(store)
        self.connection = store._writer._transaction.db
        self.start_activity()

    def start_activity(self):
        """Return the record of all calls and steps from now until the next activity starts."""
        self._activity = Activity()
        self.costs = self._activity.steps
        return self._activity

    async def _measure(self, call, work):
        self._activity.calls.append(call)
        return await super()._measure(call, work)


async def _nothing():
    pass


def observe(path: Path, amounts: Amounts) -> dict[str, Activity]:
    """Create a database, and return what an idle minute, `job list` and a manual run do with it."""
    with asyncio.Runner(loop_factory=lambda: VirtualLoop(1)) as runner:
        return runner.run(_observe(path, amounts))


async def _observe(path, amounts):
    # In the past, because a move to PostgreSQL refuses while a lease lasts. Early in an hour, so
    # that no hourly work falls into the minute.
    start_us = (time.time_ns() // 1000 // HOUR_US - 1) * HOUR_US
    clock, entropy = SimClock(start_us), SimEntropy("idle")
    store = await _Recorder.open(path)
    await make_default(store, clock, entropy)
    app = Everbell("shop")
    app.add(_nothing, FAR, name="function")
    settings = Settings(node=NodeSettings(host="web"))
    executors = build_executors(settings, clock, "test", app.functions, store=store)
    machine = Machine(clock, entropy, SimLoad(), executors, lambda _: InPlace())
    program = app.program()
    node = assemble(settings, Secrets("k" * 64), (store, None), "", program, pid=1, machine=machine)
    client = AsgiClient(create_api(node), local=True)
    await program.prepare(node.services)
    await _add_jobs(client, amounts.projects)
    await _add_idle_jobs(store, amounts.idle_jobs, start_us)
    await _add_runs(store, amounts, start_us)
    await _add_dead_nodes(store, node.engine, amounts.dead_nodes, start_us)
    await node.engine.start()
    watches = start_watches(node.engine, node.services, node.side_tasks, program)
    await clock.sleep(SETTLE_S)
    idle = store.start_activity()
    await clock.sleep(60)
    listing = store.start_activity()
    answer = await client.request("GET", "/api/v1/jobs?include=future_run&limit=200")
    assert len(answer.data) == 200, answer.text
    manual = store.start_activity()
    answer = await client.request("POST", "/api/v1/jobs/1/runs", {})  # the function
    await clock.sleep(1)
    store.start_activity()
    run = await client.request("GET", f"/api/v1/runs/{answer.data['id']}")
    assert run.data["state"] == "succeeded"
    assert not node.engine.failure
    assert not any(watch.exception() for watch in watches if watch.done())
    for watch in watches:
        watch.cancel()
    await node.engine.stop()
    await store.close()
    return {"an idle minute": idle, "job list": listing, "a manual run": manual}


async def _add_jobs(client, projects):
    async def post(route, body):
        answer = await client.request("POST", f"/api/v1{route}", body)
        assert answer.status < 300, answer.text

    for number in range(projects):
        await post("/projects", {"name": f"p{number}"})
    special = [
        {"name": "ops", "action": {"kind": "notify", "to": ["https://example.com/ops"]}},
        {"name": "each", "schedule": FAR, "run_on": "each", "action": ACTION},
        {"name": "bound", "schedule": FAR, "run_on": "host=web", "action": ACTION},
        {"name": "needy", "schedule": FAR, "needs": {"jobs": ["function"]}, "action": ACTION},
        {"name": "held", "schedule": FAR, "action": ACTION},
        {"name": "disabled", "schedule": FAR, "enabled": False, "action": ACTION},
    ]
    plain = [
        {
            "name": f"j{number}",
            "project": f"p{number % projects}",
            "schedule": FAR,
            "action": ACTION,
        }
        for number in range(JOBS)
    ]
    for job in (*special, *plain):
        await post("/jobs", job)


async def _add_idle_jobs(store, count, now_us):
    far_us = now_us + 1000 * HOUR_US
    jobs = [new_job(f"idle{number}", schedule=FAR, cursor=far_us) for number in range(count)]
    await store.add_jobs(jobs, now_us)


async def _add_runs(store, amounts, now_us):
    """Insert the runs with SQL, because running them would take minutes."""
    db = store.connection
    jobs = {name: row for name, *row in db.execute("SELECT name, id, project_id FROM jobs")}
    plain = [jobs[f"j{number}"] for number in range(JOBS)]
    paused = [jobs["held"], jobs["disabled"]]
    about = {"reason": "", "who": "ops", "created_us": now_us}
    await store.add_hold(Hold(id=0, scope="job", target_id=jobs["held"][0], **about))

    def add(count, of_jobs, first_us, state, trigger_id=""):
        cause = "manual" if trigger_id else "schedule"
        rows = []
        for number in range(count):
            slot_us = first_us + number * US
            ended_us = None if state == "queued" else slot_us
            job = of_jobs[number % len(of_jobs)]
            rows.append((slot_us, *job, trigger_id, state, cause, ended_us))
        db.executemany(
            "INSERT INTO runs (slot_us, job_id, project_id, trigger_id, state, cause, started_us,"
            " finished_us, version, due_us) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?7, 1, ?1)",
            rows,
        )

    with db:
        add(amounts.failed_work, plain[:10], now_us - 20 * HOUR_US, "failed", "by-hand")
        db.execute(
            "INSERT INTO failed_work SELECT slot_us, job_id, trigger_id, project_id, slot_us,"
            " slot_us, trigger_id, NULL FROM runs"
        )
        add(amounts.history, plain[:10], now_us - 10 * HOUR_US, "succeeded")
        add(amounts.future_runs, plain, now_us + 24 * HOUR_US, "queued", "at-0")
        add(amounts.held_runs, paused, now_us + 2 * HOUR_US, "queued", "at-0")
        add(amounts.overdue_held_runs, paused, now_us - 5 * HOUR_US, "queued", "at-0")


async def _add_dead_nodes(store, engine, count, now_us):
    like = engine.heartbeat._node(0, 0.0, 0.0)
    for number in range(count):
        at_us = now_us - HOUR_US - number * US
        times = {"started_us": at_us, "heartbeat_us": at_us, "lease_until_us": at_us}
        state = "dead" if number % 2 else "left"
        await store.heartbeat(replace(like, id=f"n{number}", name=f"web:{number}", **times))
        store.connection.execute("UPDATE nodes SET state = ? WHERE id = ?", (state, f"n{number}"))


async def copy_to_postgres(path: Path, url: str) -> None:
    loaded = load_settings(None, {}, cwd=path.parent)
    async with open_sides(loaded, f"sqlite:///{path}", url) as (source, target):
        await move(source, target, SystemClock(), "0" * 32, lambda *_: None)


async def rows_read(url: str, calls: list[Call]) -> Counter[str]:
    """Repeat calls on PostgreSQL, and return how many rows it read for each verb."""
    rows = Counter()
    with psycopg.connect(url, autocommit=True) as observer:

        async def cost_of(some):
            before = observer.execute(ROWS_READ).fetchone()[0]
            store = await PostgresStore.open(url)
            for call in some:
                await getattr(store, call.verb)(*call.args, **call.kwargs)
            await store.close()
            # A session reports its statistics at the latest when it ends.
            until(lambda: not observer.execute(OTHER_SESSIONS).fetchone()[0], 30, "the end")
            return int(observer.execute(ROWS_READ).fetchone()[0] - before)

        await cost_of([])  # creates the partitions of today
        of_opening = await cost_of([])
        for verb in sorted({call.verb for call in calls}):
            rows[verb] = await cost_of([call for call in calls if call.verb == verb]) - of_opening
    return rows
