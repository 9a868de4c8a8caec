"""Complete nodes with one SQLite database, in virtual time, whose targets follow a script."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from everbell.config.schema import Callbacks, Engine, NodeSettings, Role, Settings
from everbell.domain.job import Job
from everbell.domain.jobs.actions import CommandAction, HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.run import Outcome, Run
from everbell.domain.runs.states import FINAL
from everbell.ports.executor import AttemptRequest, OutputSink
from everbell.ports.store import RunFilter
from everbell.shapes.job_draft import Draft
from everbell.stores.sqlite import SqliteStore
from everbell.testing.virtual import SimClock, SimEntropy, VirtualLoop
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from everbell.usecases.work import undone_work
from everbell.usecases.work.selection import Cursor, WorkSelection
from support.sim.cluster import SECRET, Cluster, SimProcess
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.scenarios import as_test

WORK = CommandAction(argv=("work",))
CHECK = CommandAction(argv=("check",))
DONE = Outcome(state="succeeded", code=0)
FAILED = Outcome(state="failed", code=1)


class Small:
    """A cluster. Targets follow ``script`` for (job, "check" or "work"), or succeed at once.

    A script is a list of (seconds, outcome); the last one is repeated. Nodes with ``roles`` are
    connected by a broker. An HTTP action counts as "check".

    ``given`` has the request of each attempt, ``calls`` its job, kind and number, and ``begun`` its
    job and time. ``at_work`` counts the actions that are running now.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        nodes: int = 1,
        roles: tuple[tuple[Role, ...], ...] = (),
        store: Any = None,
        **limits: int,
    ) -> None:
        self.store = store or SqliteStore.in_memory()
        settings = Settings(
            node=NodeSettings(name="sim", heartbeat=2.0, lease=6.0),
            engine=Engine(
                max_crashes=3,
                max_workers=limits.get("workers", 100),
                max_project_runs=limits.get("project_runs", 0),
            ),
            callbacks=Callbacks(max_connections=limits.get("callbacks", 100)),
        )
        self.cluster = Cluster(1, loop, self.store, settings=settings, base_us=BASE_US)
        if roles:
            self.cluster.split(roles)
        self.clock = SimClock(BASE_US)
        self.services = Services(
            store=self.store,
            clock=self.clock,
            entropy=SimEntropy("ids"),
            settings=settings,
            secret_key=SECRET,
            checks=dict.fromkeys(("http", "command"), lambda _: None),
            signals=self.cluster,
        )
        self.script: dict[tuple[str, str], list[tuple[float, Outcome]]] = {}
        self.calls: list[tuple[str, str, int]] = []
        self.given: list[AttemptRequest] = []
        self.begun: list[tuple[str, float]] = []
        self.at_work = 0
        self.most_at_work = 0
        self._is_alone = (len(roles) or nodes) == 1
        for slot in range(len(roles) or nodes):
            self.boot(slot)

    def boot(self, slot: int = 0) -> SimProcess:
        """Start a node at a position."""
        life = self.cluster.boot(slot)
        if self._is_alone:
            life.poll_less()
        life.executor.run = self._perform  # type: ignore[assignment, method-assign]
        return life

    async def _perform(self, work: AttemptRequest, cancel: asyncio.Event, _: OutputSink) -> Outcome:
        kind = "check" if work.action == CHECK or isinstance(work.action, HttpAction) else "work"
        planned = self.script.get((work.job_name, kind)) or [(0, DONE)]
        lasts, outcome = planned.pop(0) if len(planned) > 1 else planned[0]
        self.calls.append((work.job_name, kind, work.run.attempt))
        self.given.append(work)
        self.begun.append((work.job_name, self.clock.monotonic()))
        self.at_work += 1
        self.most_at_work = max(self.most_at_work, self.at_work)
        try:
            async with asyncio.timeout(min(lasts, work.timeout_s)):
                await cancel.wait()
        except TimeoutError:
            late = lasts > work.timeout_s
            return Outcome(state="timed_out", error="too slow") if late else outcome
        finally:
            self.at_work -= 1
        return Outcome(state="cancelled")

    async def job(self, name: str, **given: Any) -> Job:
        """Store a job."""
        draft = Draft(definition=Definition(name=name, action=WORK, **given))
        return (await jobs.create(self.services, LOCAL, [draft]))[0]

    async def start(self, job: Job) -> Run:
        """Run a job manually."""
        return await runs.trigger(self.services, job)

    async def retry_failed(self, selection: WorkSelection | None = None) -> None:
        """Do what `failed retry --include scheduled --include never_ran` does."""
        include = ("scheduled", "never_ran")
        cursor = Cursor(self.clock.now_us())
        while cursor is not None:
            handled = await undone_work.retry(
                self.services, LOCAL, selection or WorkSelection(), cursor, include=include
            )
            cursor = handled.next

    async def rows(self, job: Job) -> list[Run]:
        """Return a job's runs, oldest first."""
        return (await self.store.list_runs(RunFilter(job_id=job.id), 1000))[::-1]

    async def ended(self, job: Job, count: int = 1, seconds: int = 60) -> list[Run]:
        """Wait until the job has this many runs, and all have ended."""
        rows: list[Run] = []
        for _ in range(seconds * 10):
            rows = await self.rows(job)
            if len(rows) >= count and all(row.state in FINAL for row in rows):
                return rows
            await passes(0.1)
        message = f"{[(row.id, row.state, row.reason) for row in rows]}"
        raise AssertionError(message)

    async def output(self, run: Run) -> str:
        """Return the output of a run's last attempt."""
        chunks = await self.store.read_output(run.key, run.attempt, 0, 10_000)
        return b"".join(chunk.data for chunk in chunks).decode()


def _run(
    scenario: Callable[[Small], Awaitable[Any]],
    nodes: int = 1,
    roles: tuple[tuple[Role, ...], ...] = (),
    store: Any = None,
    **limits: int,
) -> Any:
    """Run a scenario on a small cluster in virtual time, and return its result."""
    loop = VirtualLoop(1)

    async def run() -> Any:
        small = Small(loop, nodes, roles, store, **limits)
        await passes(0.5)
        try:
            return await scenario(small)
        finally:
            await small.cluster.reap()
            if store is None:
                await small.store.close()

    try:
        return loop.run_until_complete(run())
    finally:
        loop.close()


def on_small_cluster(store_fixture: str | None = None, **options: Any) -> Callable:
    """Decorate an async test that takes a ``Small``.

    ``options`` are ``nodes``, ``roles``, and how much each node runs at the same time: ``workers``,
    ``callbacks`` and ``project_runs``. A test can vary them with parameters named ``nodes`` or
    ``roles``, or with a dict of options named ``cluster``.

    ``store_fixture`` names the test's fixture that is the store; None = SQLite in memory.
    """

    def runner(scenario, arguments):
        varied = {name: arguments[name] for name in ("nodes", "roles") if name in arguments}
        varied |= arguments.get("cluster", {})
        store = arguments[store_fixture] if store_fixture else None
        return _run(scenario, store=store, **(options | varied))

    return lambda scenario: as_test(scenario, runner)
