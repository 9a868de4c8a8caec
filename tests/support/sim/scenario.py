"""Simulates a seed: chooses options, runs the cluster with faults, ends them, and checks."""

import asyncio
import random
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import msgspec

from everbell.config.schema import Agents, Engine, Execution, NodeSettings, Role, Settings
from everbell.domain.pipelines.needs import has_waited
from everbell.domain.run import Run
from everbell.domain.times import US
from everbell.engine.base.node_clock import CONFIRM_S
from everbell.ports.store import JobFilter, Page, RunFilter
from everbell.stores.sqlite import SqliteStore
from everbell.testing.virtual import SimClock, SimEntropy, VirtualLoop
from everbell.usecases.context import Services
from support.databases import direct
from support.sim.agents import FAULTS as AGENT_FAULTS
from support.sim.agents import Fleet, incomplete_output
from support.sim.checkers import check_all
from support.sim.cluster import CRASH_POINTS, PLACES, SECRET, SPLIT, Cluster
from support.sim.history import History, Violation
from support.sim.operations import Operator
from support.sim.world import Faults, FaultyStore

STARTS = (
    datetime(2026, 3, 29, 0, 55, tzinfo=UTC),  # Europe/Stockholm leaves standard time at 01:00
    datetime(2026, 10, 25, 0, 55, tzinfo=UTC),  # and returns to it
    datetime(2026, 11, 1, 5, 55, tzinfo=UTC),  # America/New_York returns at 06:00
    datetime(2026, 10, 3, 15, 25, tzinfo=UTC),  # Australia/Lord_Howe gains half an hour at 15:30
    datetime(2026, 6, 15, 11, 59, 30, tzinfo=UTC),
)
KINDS = ("crash", "pause", "outage", "unavailable", "unknown", "jump", "stop", "latency", "ops")
QUIET_ROUNDS = 40
DAY_S = 86_400
LAYOUTS: dict[str, tuple[tuple[Role, ...], ...]] = {
    "split": SPLIT,
    "api": (("scheduler",), ("worker",), ("api",)),
    "equals": (("scheduler", "worker"),) * 3,
    "workers": (("scheduler",), ("worker",), ("worker",)),
}
"""The roles in a cluster with a broker."""
SKEW_US = 20_000
MOST_SKEW_US = 49_000
"""Two clocks with this error differ by less than the promised limit (0.1 s)."""


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The options chosen by a seed."""

    seed: int
    nodes: int
    jobs: int
    minutes: float
    start: int
    workers: int
    faults: tuple[str, ...]
    roles: str = "both"
    layout: str = "split"
    sees_deaths: bool = False
    agents: int = 0
    needs: bool = False


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a seed."""

    options: Options
    history: History
    violations: list[Violation]
    steps: int
    virtual_s: float


def draw(
    seed: int,
    *,
    minutes: float = 0,
    agents: int | None = None,
    needs: bool | None = None,
) -> Options:
    """Choose the options of a seed. Each kind of fault is enabled in about half of the seeds."""
    chance = random.Random(f"{seed}/options")
    faults = tuple(kind for kind in KINDS if chance.random() < 0.5)
    drawn = Options(
        seed=seed,
        nodes=chance.choice([1, 2, 3]),
        jobs=chance.choice([3, 5, 8, 15]),
        minutes=chance.choice([2, 4, 6, 10]),
        start=chance.randrange(len(STARTS)),
        workers=chance.choice([1, 3, 20, 100]),
        faults=faults,
    )
    chance.randrange(3)  # unused, but without this draw every known seed would get other options
    # Chosen last, so that older seeds give the same options as before.
    roles = chance.choice(["both", "both", "split"])
    if roles == "split":
        nodes = max(drawn.nodes, 2)
        faults = (*faults, "broker") if chance.random() < 0.5 else faults
        drawn = msgspec.structs.replace(drawn, roles=roles, nodes=nodes, faults=faults)
    if chance.random() < 0.4:
        drawn = msgspec.structs.replace(drawn, faults=(*drawn.faults, "drain"))
    if drawn.nodes > 1 and chance.random() < 0.5:
        drawn = msgspec.structs.replace(drawn, faults=(*drawn.faults, "partition"))
    if chance.random() < 0.3:
        drawn = msgspec.structs.replace(drawn, faults=(*drawn.faults, "skew"))
    if drawn.nodes > 1 and chance.random() < 0.3:
        drawn = msgspec.structs.replace(drawn, faults=(*drawn.faults, "clock"))
    if roles == "split":
        drawn = msgspec.structs.replace(drawn, layout=chance.choice(sorted(LAYOUTS)))
    if chance.random() < 0.3:
        drawn = msgspec.structs.replace(drawn, faults=(*drawn.faults, "step"))
    if chance.random() < 0.5:
        drawn = msgspec.structs.replace(drawn, sees_deaths=True)
    if drawn.nodes > 1 and chance.random() < 0.5:
        drawn = msgspec.structs.replace(drawn, faults=(*drawn.faults, "firewall"))
    drawn = _with_agents(drawn, agents)
    has_needs = random.Random(f"{seed}/needs").random() < 0.35 if needs is None else needs
    drawn = msgspec.structs.replace(drawn, needs=has_needs)
    return msgspec.structs.replace(drawn, minutes=minutes) if minutes else drawn


def _with_agents(drawn: Options, wanted: int | None) -> Options:
    """Add agents to a third of the seeds, unless their number is given."""
    chance = random.Random(f"{drawn.seed}/agent options")
    count = chance.choice([0, 0, 0, 0, 1, 3])
    count = count if wanted is None else wanted
    faults = tuple(kind for kind in AGENT_FAULTS if count and chance.random() < 0.6)
    return msgspec.structs.replace(drawn, agents=count, faults=(*drawn.faults, *faults))


def simulate(options: Options) -> Result:
    """Simulate one seed to its end and check it."""
    loop = VirtualLoop(options.seed)
    try:
        return loop.run_until_complete(_run(options, loop))
    finally:
        loop.close()


async def _run(options: Options, loop: VirtualLoop) -> Result:
    store = SqliteStore.in_memory()
    try:
        return await _Simulation(options, loop, store).run()
    finally:
        await store.close()


class _Simulation:
    def __init__(self, options: Options, loop: VirtualLoop, store: Any) -> None:
        self.options = options
        self.chance = random.Random(f"{options.seed}/scenario")
        chance = self.chance
        settings = Settings(
            node=NodeSettings(name="sim", heartbeat=2.0, lease=6.0),
            agents=Agents(lease=20.0 if options.seed % 2 else Agents().lease),
            engine=Engine(
                max_workers=options.workers,
                look_ahead=0.2 if options.seed % 4 == 3 else Engine().look_ahead,
                batch_size=chance.choice([2, 10, 1000]),
                max_queue=chance.choice([5, 50, 10_000]),
                max_crashes=chance.choice([1, 3, 50]),
            ),
            execution=Execution(
                process_timeout=30.0, retry_max=chance.choice([0, 0, 2]), retry_delay=1.0
            ),
        )
        base_us = round(STARTS[options.start].timestamp()) * US
        self.store = store
        self.cluster = Cluster(options.seed, loop, self.store, settings=settings, base_us=base_us)
        self.cluster.shared.sees_deaths = options.sees_deaths
        if options.roles == "split":
            self.cluster.split(LAYOUTS[options.layout])
        if "firewall" in options.faults:
            self.cluster.hosts = ["broken", *(["sim"] * (PLACES - 1))]
            self.cluster.without_calls.add("broken")
        self.loop = loop
        self.clock = SimClock(base_us)
        self.clock.jump = self.cluster.jump
        self.clock.peak = self.cluster.peak
        self.cluster.shared.highest_us = self.clock.highest_us
        # The operator's connection to the store is slow, but never fails.
        calm = Faults(latency_s=0.02)
        operator_store: Any = FaultyStore(self.cluster.shared, f"{options.seed}/ops", calm)
        services = Services(
            store=operator_store,
            clock=self.clock,
            entropy=SimEntropy(f"{options.seed}/ids"),
            settings=settings,
            secret_key=SECRET,
            checks=dict.fromkeys(("http", "command", "script"), lambda _action: None),
            signals=self.cluster,
        )
        self.services = services
        self.fleet = Fleet(self.cluster, options.agents, options.workers, set(options.faults))
        self.operator = Operator(
            services,
            self.cluster,
            random.Random(f"{options.seed}/operator"),
            self.clock,
            self.fleet.labels,
            needs=options.needs,
        )

    async def run(self) -> Result:
        await direct.record_transitions(self.store, self.cluster.history.transitions)
        await self.operator.create(self.options.jobs)
        on = set(self.options.faults)
        faults = self.cluster.faults
        # Noticing a stop takes a few round trips of at most twice the latency each.
        self.cluster.history.notice_us = 5 * US if "latency" in on else US
        faults.latency_s = 0.5 if "latency" in on else 0.01
        faults.unavailable = 0.02 if "unavailable" in on else 0.0
        faults.unknown = 0.03 if "unknown" in on else 0.0
        for slot in range(self.options.nodes):
            most_us = MOST_SKEW_US if "skew" in on else SKEW_US
            self.cluster.skews[slot] = self.chance.randrange(-most_us, most_us)
            if "clock" in on and slot == self.options.nodes - 1:
                self._misset(slot)
            self.cluster.boot(slot)
        self.fleet.boot_all()
        await self._trouble(on)
        await self._heal()
        await self._collect()
        self.fleet.end_all()
        await self.cluster.reap()
        history = self.cluster.history
        return Result(
            options=self.options,
            history=history,
            violations=check_all(history),
            steps=self.loop.steps,
            virtual_s=self.loop.time(),
        )

    def _misset(self, slot: int) -> None:
        """Give a node a wrong clock until all faults end; the store's clock is correct."""
        right = SimClock(self.clock.base_us)
        right.jump = self.cluster.jump
        right.peak = self.cluster.peak
        self.cluster.shared.clock_us = right.now_us
        off_s = self.chance.choice([-3600.0, -30.0, -1.0, 1.0, 30.0, 3600.0])
        self.cluster.skews[slot] = round(off_s * US)

    async def _trouble(self, on: set[str]) -> None:
        end = self.loop.time() + self.options.minutes * 60
        actions: list[Callable[[], Any]] = [
            action
            for kind, action in (
                ("crash", self._crash),
                ("pause", self._pause),
                ("outage", self._outage),
                ("jump", self._jump),
                ("step", self._step),
                ("stop", self._stop),
                ("drain", self._drain),
                ("broker", self._broker),
                ("partition", self._partition),
                ("ops", self.operator.act),
                ("ops", self.operator.act),
                ("ops", self.operator.act),
            )
            if kind in on
        ]
        actions += [self.fleet.disturb] * (2 if self.options.agents else 0)
        actions += [self.operator.repair] * (2 if self.options.needs else 0)
        busy: set[asyncio.Task[Any]] = set()
        while self.loop.time() < end:
            await asyncio.sleep(self.chance.expovariate(1 / 8))
            if actions:
                task = self.loop.create_task(self.chance.choice(actions)())
                busy.add(task)
                task.add_done_callback(busy.discard)
        if busy:
            await asyncio.gather(*busy)

    async def _crash(self) -> None:
        life = self._any()
        if life is None:
            return
        if self.chance.random() < 0.7:
            life.armed = (self.chance.choice(CRASH_POINTS), self.chance.randrange(1, 4))
            await asyncio.sleep(self.chance.random() * 10)
            life.armed = None
        else:
            self.cluster.crash(life, "at random")
        if life.crashed:
            await asyncio.sleep(self.chance.choice([0.1, 2, 10, 40]))
            if life.slot not in self.cluster.lives:
                self.cluster.boot(life.slot)

    async def _pause(self) -> None:
        life = self._any()
        if life is not None and not life.paused:
            self.cluster.pause(life)
            await asyncio.sleep(self.chance.choice([0.5, 3, 8, 20]))
            self.cluster.resume(life)

    async def _outage(self) -> None:
        self.cluster.faults.outage = True
        await asyncio.sleep(self.chance.choice([0.2, 2, 7, 30]))
        self.cluster.faults.outage = False

    async def _broker(self) -> None:
        """Make the queue server unavailable, or delete its data."""
        broker = self.cluster.broker
        broker.flush()
        broker.lost = self.chance.random() < 0.5
        await asyncio.sleep(self.chance.choice([0.5, 5, 30]))
        broker.lost = False

    async def _partition(self) -> None:
        """Disconnect one node from the store, while the others continue."""
        life = self._any()
        if life is None or life.store.way != "open":
            return
        self.cluster.cut(life, self.chance.choice(("silent", "deaf", "mute")))
        await asyncio.sleep(self.chance.choice([1, 5, 9, 30]))
        self.cluster.cut(life, "open")

    async def _jump(self) -> None:
        step = self.chance.choice([-120.0, -10.0, -0.7, 0.7, 10.0, 120.0]) * self.chance.random()
        self.clock.leap(round(step * US))

    async def _step(self) -> None:
        """Set the clock wrong for a while, by up to 2 days, then correct it.

        Every slot in between is checked at the end, so steps by weeks would take minutes.
        """
        step_us = round(self.chance.choice([-DAY_S, -3600, -30, 30, 3600, 2 * DAY_S]) * US)
        self.clock.leap(step_us)
        await asyncio.sleep(self.chance.choice([0.5, 5, 20]))
        self.clock.leap(-step_us)

    async def _stop(self) -> None:
        life = self._any()
        if life is None or life.paused:
            return
        await self.cluster.stop(life, self.chance.choice([0.0, 1.0, 30.0]))
        await asyncio.sleep(self.chance.choice([0.1, 5]))
        if life.slot not in self.cluster.lives:
            self.cluster.boot(life.slot)

    async def _drain(self) -> None:
        name = self.chance.choice(self._names())
        if await self.operator.drain(name):
            await asyncio.sleep(self.chance.choice([1, 5, 20]))
            await self.operator.undrain(name)

    def _names(self) -> list[str]:
        return [f"n{slot}" for slot in range(self.options.nodes)] + [
            agent.name for agent in self.fleet.agents
        ]

    def _any(self) -> Any:
        lives = [life for _, life in sorted(self.cluster.lives.items())]
        return self.chance.choice(lives) if lives else None

    async def _heal(self) -> None:
        """End all faults, release and resolve everything, then wait until all runs have ended."""
        faults = self.cluster.faults
        faults.latency_s = 0.01
        faults.unavailable = 0.0
        faults.unknown = 0.0
        faults.outage = False
        self.cluster.broker.lost = False
        self.cluster.skews = [
            0 if abs(skew) > MOST_SKEW_US else skew for skew in self.cluster.skews
        ]
        for life in list(self.cluster.lives.values()):
            life.armed = None
            life.clock.skew_us = self.cluster.skews[life.slot]
            self.cluster.cut(life, "open")
            self.cluster.resume(life)
        for slot in range(self.options.nodes):
            if slot not in self.cluster.lives:
                self.cluster.boot(slot)
        self.fleet.faults.clear()
        for name in self._names():
            await self.operator.undrain(name)
        await self.operator.release_all()
        await asyncio.sleep(15)
        if any(life.engine.clock.difference() for life in self.cluster.lives.values()):
            # A node that trusted its clock only follows a clock that was set after ten minutes.
            await asyncio.sleep(CONFIRM_S)
        ahead = await self.store.ahead_jobs(self.clock.now_us(), 10)
        self.cluster.history.stuck += [f"job {entry.job_id} is decided ahead" for entry in ahead]
        await self.operator.resolve_all()
        await asyncio.sleep(15)
        await self.operator.unschedule_all()
        for run in await self._open():
            # A replacement keeps the time that its user chose, even if the clock was days ahead.
            # So does the end of a wait for other jobs.
            is_kept = run.key.trigger_id.startswith("i") or has_waited(run)
            if is_kept and run.due_us > self.clock.now_us() + 600 * US:
                await self.store.request_cancel(run.key, self.clock.now_us())
        for life in (*self.cluster.lives.values(), *self.fleet.lives.values()):
            life.executor.brisk = True
        for _ in range(QUIET_ROUNDS):
            await asyncio.sleep(15)
            await self.operator.resolve_all()
            if not await self._open():
                return
        self.cluster.history.stuck += [f"{run.id} is {run.state}" for run in await self._open()]

    async def _open(self) -> list[Run]:
        where = RunFilter(states=("queued", "claimed", "running"))
        runs: list[Run] = await self.store.list_runs(where, 1000)
        return runs

    async def _collect(self) -> None:
        history = self.cluster.history
        store = self.store
        after = None
        while True:
            page = await store.list_runs(RunFilter(), 1000, after)
            history.rows += page
            if len(page) < 1000:
                break
            after = page[-1].key
        history.stuck += await incomplete_output(store, history.rows)
        history.jobs, _ = await store.list_jobs(JobFilter(), Page(limit=1000))
        for job in history.jobs:
            history.versions[job.id] = await store.job_versions(job.id)
        for run in history.rows:
            if run.attempt > 1:
                history.attempts[run.key] = await store.attempts(run.key)
        history.changes = self.cluster.shared.changes
        history.moves = self.cluster.shared.moves
        history.releases = self.cluster.shared.releases
        history.end_wall_us = self.clock.now_us()
        history.highest_us = self.clock.highest_us()
