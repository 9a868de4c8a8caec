"""One node in virtual time, with real SQL, whose database is a few milliseconds away."""

import asyncio
import contextlib
import random
from collections import defaultdict
from typing import Any

from msgspec.structs import replace

from everbell.config.schema import Settings
from everbell.domain.job import Job
from everbell.domain.jobs.actions import Action, HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.run import Outcome, Run
from everbell.domain.times import US
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.cluster.heartbeat import Identity
from everbell.engine.node import NodeEngine
from everbell.ports.executor import AttemptRequest, OutputSink
from everbell.ports.store import NewJob
from everbell.shapes.job_draft import Draft
from everbell.stores.sqlite import SqliteStore
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.jobs import jobs
from support.sim.world import Faults, FaultyStore, Shared, SimSink

BASE_US = 1_800_000_000_000_000
SECRET = b"s" * 32
KINDS = ("http", "notify")
SLOW_MAX_S = 100
"""Slow calls end one by one until then. A node would soon return a backlog that doesn't move."""


def call(host: str, path: str = "") -> HttpAction:
    """Return a callback. It fails for the path `fails`, and takes long for the path `slow`."""
    return HttpAction(url=f"http://{host}.test/{path}")


class RecordingExecutor:
    """Executes every action. ``started`` has the runs by the ids of their jobs."""

    def __init__(self, clock: SimClock) -> None:
        self._clock = clock
        self.started: dict[int, list[Run]] = defaultdict(list)
        self.cpu_s = 0.0
        """How long each call blocks the node's event loop."""

    def check(self, action: Action) -> None:
        """Accept everything."""

    async def close(self) -> None:
        """Do nothing."""

    async def run(self, work: AttemptRequest, cancel: asyncio.Event, sink: OutputSink) -> Outcome:
        """Record the start, and end as ``call`` describes."""
        run = replace(work.run, started_us=self._clock.now_us())
        self.started[run.key.job_id].append(run)
        asyncio.get_running_loop().hop(self.cpu_s)
        url = work.action.url if isinstance(work.action, HttpAction) else ""
        if url.endswith("slow"):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(random.Random(run.key.job_id).uniform(0, SLOW_MAX_S)):
                    await cancel.wait()
                    return Outcome(state="cancelled")
        await self._clock.sleep(0.01)
        if url.endswith("fails"):
            return Outcome(state="failed", code=503, error="unavailable")
        return Outcome(state="succeeded")


class DistantNode:
    """The node, and its users: ``api`` shares the node's connections, and ``cli`` has its own."""

    def __init__(self, seed: str, faults: Faults, settings: Settings | None = None) -> None:
        self._settings = settings or Settings()
        self.clock = SimClock(BASE_US)
        self.receiver = RecordingExecutor(self.clock)
        self.database = SqliteStore.in_memory()
        self._entropy = SimEntropy(seed)
        shared = Shared(self.database)
        self.store: Any = FaultyStore(shared, f"{seed}/node", faults)
        self.api = self._services(self.store)
        self.cli = self._services(FaultyStore(shared, f"{seed}/cli", Faults()))

    def _services(self, store: Any) -> Services:
        return Services(
            store=store,
            settings=self._settings,
            checks=dict.fromkeys(KINDS, self.receiver.check),
            clock=self.clock,
            entropy=self._entropy,
            secret_key=SECRET,
        )

    async def start(self) -> None:
        """Start a new process of the node."""
        dependencies = NodeDependencies(
            store=self.store,
            clock=self.clock,
            entropy=self._entropy,
            load=SimLoad(),
            executors=dict.fromkeys(KINDS, self.receiver),
            new_sink=SimSink,
            secret_key=SECRET,
        )
        identity = Identity(name="node", host="sim", pid=1, version="0", workers=1)
        self.engine = NodeEngine(self._settings, dependencies, identity)
        await self.engine.start()

    async def add_job(self, name: str, action: Action, **fields: Any) -> Job:
        """Create a job as a user does."""
        draft = Draft(definition=Definition(name=name, action=action, **fields))
        [job] = await jobs.create(self.cli, LOCAL, [draft])
        return job

    async def add_crowd(
        self, count: int, action: Action, *, over_s: float = 0.0, schedule: str = "@every 1h"
    ) -> None:
        """Store jobs whose first slots begin in a second, and are spread over a period."""
        project = await self.database.get_project("default")
        now_us = self.clock.now_us()
        crowd = []
        for number in range(count):
            slot_us = now_us + US + int(over_s * US * number / count)
            definition = Definition(
                name=f"crowd-{number}", action=action, schedule=schedule, anchor_us=slot_us
            )
            uuid = f"{number:036d}"
            crowd.append(
                NewJob(
                    uuid=uuid, project_id=project.id, definition=definition, next_slot_us=slot_us
                )
            )
        await self.cli.store.add_jobs(crowd, now_us)
