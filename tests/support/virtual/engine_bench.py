"""The parts of a node with small fakes, for unit tests of the engine."""

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

from msgspec.structs import replace

from everbell.config.schema import Callbacks, Engine, Execution, NodeSettings, Settings
from everbell.domain.holds import Hold
from everbell.domain.job import Job
from everbell.domain.jobs.actions import Action, CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.projects.project import Project
from everbell.domain.remembered import ATTENTION
from everbell.domain.run import Outcome, Run, RunKey
from everbell.domain.runs.run_rules import Moment
from everbell.domain.times import US
from everbell.engine.base.dependencies import NodeDependencies, Transports
from everbell.engine.base.node_clock import NodeClock
from everbell.engine.cluster.heartbeat import Heartbeat, Identity
from everbell.engine.cluster.peer_notifier import PeerNotifier
from everbell.engine.run_loop import RunLoop
from everbell.engine.run_parts import RunParts
from everbell.ports.executor import AttemptRequest, OutputSink
from everbell.ports.observer import Tracer
from everbell.ports.store import (
    Finish,
    Finished,
    JobFilter,
    OutputChunk,
    Page,
    RunFilter,
    Store,
    WriteOutcome,
)
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad, VirtualLoop
from support.sim.world import SimSink

BASE_US = 1_800_000_000 * US


def virtually(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine in virtual time."""
    with asyncio.Runner(loop_factory=lambda: VirtualLoop(1)) as runner:  # ends leftover tasks
        return runner.run(coroutine)


async def passes(seconds: float) -> None:
    """Let virtual time pass: no test waits in real time."""
    await SimClock(BASE_US).sleep(seconds)


def make_job(job_id: int = 1, **changes: Any) -> Job:
    values: dict[str, Any] = {
        "name": f"j{job_id}",
        "action": CommandAction(argv=("x",)),
        "schedule": "@every 10s",
        **changes,
    }
    return Job(
        id=job_id,
        uuid=f"uuid-{job_id}",
        project_id=1,
        definition=Definition(**values),
        version=1,
        enabled=True,
        created_us=BASE_US,
        updated_us=BASE_US,
        next_slot_us=BASE_US,
    )


def make_run(job_id: int = 1, slot_us: int = BASE_US, token: int = 1, **changes: Any) -> Run:
    values: dict[str, Any] = {"state": "claimed", "version": 1, "due_us": slot_us, **changes}
    return Run(key=RunKey(slot_us, job_id), project_id=1, token=token, **values)


class FakeStore:
    """Has one project and some jobs; remembers finished runs; raises each error in ``fail`` once.

    ``locked``: jobs that another process has locked.
    """

    sees_deaths = False
    is_queue_searched = True
    unseen_s = 0.0

    def __init__(self, *jobs: Job) -> None:
        self.jobs = {job.id: job for job in jobs}
        self.finished: list[Finish] = []
        self.fail: list[Exception] = []
        self.handed: list[Run] = []
        self.slow_s = 0.0
        self.locked: set[int] = set()

    async def _maybe(self) -> None:
        if self.slow_s:
            await SimClock(BASE_US).sleep(self.slow_s)
        if self.fail:
            raise self.fail.pop(0)

    async def get_jobs(self, ids: Sequence[int]) -> list[Job]:
        await self._maybe()
        return [self.jobs[one] for one in ids if one in self.jobs]

    async def list_jobs(self, where: JobFilter, page: Page) -> tuple[list[Job], int]:
        return [], 0

    async def list_runs(self, where: RunFilter, limit: int) -> list[Run]:
        return []

    async def runs_of_jobs(self, from_us_by_job, where: RunFilter, limit: int):
        return {job_id: [] for job_id in from_us_by_job}

    async def recall_many(self, recalls):
        return [[] for _ in recalls]

    async def remember_many(self, entries):
        return [await self.remember(*entry) for entry in entries]

    async def list_planned_holds(self) -> list[Hold]:
        return []

    async def list_holds(self) -> list[Hold]:
        return []

    async def get_project(self, key: int) -> Project:
        await self._maybe()
        return Project(id=1, uuid="p", name="p", description="", created_us=0, updated_us=0)

    async def remember(self, scope: str, key: str, value: bytes, now_us: int) -> bytes | None:
        return None if scope == ATTENTION else value

    async def read_inputs(self, keys: Sequence[RunKey]) -> dict[RunKey, str]:
        await self._maybe()
        return {}

    async def append_output(self, chunks: Sequence[OutputChunk]) -> None:
        await self._maybe()

    async def finish(self, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
        await self._maybe()
        free = [one for one in finishes if one.run.key.job_id not in self.locked]
        self.finished += free
        return [
            Finished(outcome="stored", run=_after(one)) if one in free else Finished(outcome="busy")
            for one in finishes
        ]

    async def mark_running(
        self, runs: Sequence[tuple[Run, int]], *, begins: bool = False
    ) -> list[WriteOutcome]:
        await self._maybe()
        return ["busy" if run.key.job_id in self.locked else "stored" for run, _ in runs]

    async def set_lines(self, lines: Any) -> None:
        return

    async def hand_back(self, runs: Sequence[Run], now_us: int) -> list[RunKey]:
        self.handed += [run for run in runs if run.key.job_id not in self.locked]
        return [run.key for run in runs if run.key.job_id in self.locked]


def _after(finish: Finish) -> Run:
    """Return a run after an attempt: ended, or claimed for the next attempt."""
    run = finish.run
    if finish.next_due_us is None:
        return replace(run, state=finish.state)
    return replace(run, attempt=run.attempt + 1, token=run.token + 1, due_us=finish.next_due_us)


class FakeExecutor:
    """Ends after ``lasts_s``, or as soon as it is cancelled."""

    def __init__(self, lasts_s: float = 1.0, outcome: Outcome | None = None) -> None:
        self.lasts_s = lasts_s
        self.outcome = outcome or Outcome(state="succeeded")
        self.started: list[Run] = []

    async def run(self, work: AttemptRequest, cancel: asyncio.Event, sink: OutputSink) -> Outcome:
        self.started.append(work.run)
        try:
            async with asyncio.timeout(self.lasts_s):
                await cancel.wait()
        except TimeoutError:
            return self.outcome
        return Outcome(state="cancelled")

    def check(self, action: Action) -> None:
        return

    async def close(self) -> None:
        return


def make_heartbeat(store: Any, clock: Any, identity: Identity) -> Heartbeat:
    """Return the heartbeat of a node without runs."""
    made = Heartbeat(
        NodeClock(clock, 0.1),
        dependencies=Mock(
            store=store,
            load=SimLoad(),
            entropy=SimEntropy("n"),
            transports=Transports(),
            crashed_tasks=tuple,
        ),
        identity=identity,
        settings=NodeSettings(heartbeat=2.0, lease=6.0),
        claims=AsyncMock(),
        inflight=Mock(running={}, unstarted=lambda: 0),
        wake_loop=Mock(),
        start_ready=Mock(),
        distrust_claims=Mock(),
        abandon_runs=Mock(),
        placement=Mock(),
    )
    made.take_new_id()
    return made


class Bench:
    """The run loop of a node with a fake store. It also implements ``RunEvents``.

    If ``lease_holds`` is False, nothing may start. Changes are always known at once.
    """

    node_id = "n1"

    def __init__(
        self,
        store: FakeStore,
        executor: FakeExecutor,
        workers: int = 10,
        tracer: Tracer | None = None,
    ) -> None:
        self.store, self.executor = store, executor
        self.clock = SimClock(BASE_US)
        self.broken: list[tuple[str, BaseException]] = []
        self.lease_holds = True
        dependencies = NodeDependencies(
            store=cast("Store", store),
            clock=self.clock,
            entropy=SimEntropy("bench"),
            load=SimLoad(),
            executors=dict.fromkeys(("http", "command", "script"), executor),
            new_sink=SimSink,
            secret_key=b"k",
            tracer=tracer,
        )
        shared = {
            "settings": Settings(
                engine=Engine(max_workers=workers, max_crashes=3),
                callbacks=Callbacks(max_connections=workers),
                execution=Execution(process_timeout=60.0),
            ),
            "dependencies": dependencies,
            "notifier": PeerNotifier(self.clock, Transports(), lambda: None),
            "events": self,
            "labels": (),
        }
        self.parts = RunParts(
            self.clock,
            shift_to_run_time=lambda _: 0,
            on_due=lambda due: self.run_loop.on_due(due),
            on_capacity=lambda: self.run_loop.on_capacity(),
            wake_loop=lambda: self.run_loop.wake(),
            **shared,
        )
        self.run_loop = RunLoop(self.clock, parts=self.parts, **shared)
        self.finisher, self.inflight = self.parts.finisher, self.parts.inflight
        self.claims = self.parts.claims
        self.finisher.start(self.on_failure)

    def start(self, runs: Sequence[Run]) -> None:
        """Accept claimed runs, as if this node had just won them."""
        self.inflight.add(runs)

    def may_claim(self) -> bool:
        return self.lease_holds

    may_claim_alerts = may_claim

    def overload(self) -> None:
        return None

    def may_start(self) -> bool:
        return self.lease_holds

    def is_recovering(self) -> bool:
        return False

    def on_claimed(self) -> None:
        return

    def on_released(self) -> None:
        return

    def on_plans_changed(self) -> None:
        return

    def on_unverified(self) -> None:
        now = Moment(self.clock.now_us(), int(self.clock.monotonic() * US))
        asyncio.get_running_loop().call_soon(self.inflight.on_polled, now)

    def on_retry_keeps_limits(self) -> None:
        return

    def on_refused(self) -> None:
        return

    def on_forgotten(self, runs: Sequence[Run]) -> None:
        return

    def on_stored_time(self, at_us: int) -> None:
        return

    def on_active(self) -> None:
        return

    def on_failure(self, name: str, error: BaseException) -> None:
        self.broken.append((name, error))
