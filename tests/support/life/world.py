"""Whole nodes and agents on one database, in a virtual time that hops over idle hours."""

import asyncio
import contextlib
import contextvars
import heapq
import logging
import random
import re

import msgspec
from msgspec.structs import replace

from everbell.bootstrap.assembly import Machine, assemble
from everbell.bootstrap.node_api import create_api
from everbell.bootstrap.node_start import start_watches
from everbell.config.schema import Execution, NodeSettings, Settings, SignIn, Telemetry
from everbell.config.secrets import Secrets
from everbell.domain.agents.agents import PROTOCOL, Token
from everbell.domain.cluster.formats import FORMAT
from everbell.domain.errors import AuthenticationError, StoreUnavailable
from everbell.domain.jobs.kinds import KINDS
from everbell.domain.machines.machines import CONTAINERS
from everbell.domain.times import US
from everbell.engine.agents.attempt import Workplace
from everbell.engine.agents.loop import AgentEngine, Installation
from everbell.executors.external import ExternalExecutor
from everbell.executors.notify.executor import NotifyExecutor
from everbell.executors.output import BoundedSink
from everbell.ports.agents import Hint, Orders, Sync
from everbell.ports.executor import ProgramMail
from everbell.testing.virtual import OWNER, SimClock, SimEntropy, SimLoad, VirtualLoop
from everbell.usecases.offload import InPlace
from support.callers.asgi import AsgiClient
from support.life.checker.record import NEVER, Process, Violation
from support.life.targets import Target
from support.sim.world import Faults, FaultyStore, Shared

HOST = "server"
ROLE = "role=db"
LONGEST_HOP_S = 12 * 3600
SHORTEST_HOP_S = 1.5
LEAD_S = 0.7
"""A hop ends this long before a stop, so that a node can claim ahead."""


class Loop(VirtualLoop):
    """Callbacks of ended processes are kept until the end. Hashes of passwords take no thread."""

    def __init__(self, seed):
        super().__init__(seed)
        self.gate = lambda owner: "defer" if owner is not None and owner.is_over else "run"

    def run_in_executor(self, _executor, work, *args):
        done = self.create_future()
        done.set_result(work(*args))
        return done


class _Clock(SimClock):
    """With NTP. Without it, holds end up to ten minutes late after an outage."""

    def is_synchronized(self):
        return True


class _Store(FaultyStore):
    """Counts the writes of other nodes, which one connection to SQLite can't.

    It is its own ``Writes``, so a node that is alone rests.
    """

    def __init__(self, world, seed):
        super().__init__(world.shared, seed, Faults())
        self._world = world
        self._beat_changes = 0

    def watch_writes(self):
        return self

    async def version(self):
        return self._world.changes() - self._beat_changes

    async def wait(self, version):
        self._world.used.add("rest")
        while await self.version() == version:
            self._world.written.clear()
            await self._world.written.wait()

    async def _call(self, verb, real, *args, **kwargs):
        before = self._world.changes()
        answer = await super()._call(verb, real, *args, **kwargs)
        if verb == "heartbeat" and not args[0].is_agent:
            self._beat_changes += self._world.changes() - before
        elif self._world.changes() != before:
            self._world.written.set()
        return answer

    def __getattr__(self, verb):
        if verb in {"for_requests", "wakeups"}:
            raise AttributeError(verb)
        return super().__getattr__(verb)


class AlertCheckErrors(logging.Handler):
    """Records the errors that the periodic check of alerts survives, and only logs."""

    def __init__(self, world):
        super().__init__(logging.ERROR)
        self._world = world

    def emit(self, record):
        violation = Violation(self._world.now(), "check of alerts failed", repr(record.exc_info))
        self._world.record.errors.append(violation)


class _Process:
    """``entry`` is the time in which it takes runs, as the checker knows it."""

    def __init__(self, world, name):
        self.world = world
        self.name = name
        self.is_over = False
        self.entry = None
        self.seed = f"{world.seed}/{name}/{len(world.processes)}"
        self.context = contextvars.Context()
        self.context.run(OWNER.set, self)
        world.processes.append(self)

    def spawn(self, work):
        return self.world.loop.create_task(work, context=self.context.copy())

    def enter(self, labels, *, is_agent):
        self.entry = Process(self.name, labels, is_agent, self.world.now())
        self.world.record.processes.append(self.entry)

    def leave(self):
        if self.entry is not None:
            self.entry.end = min(self.entry.end, self.world.now())

    def kill(self):
        self.leave()
        self.is_over = True

    @property
    def is_working(self):
        return self.entry is not None and self.entry.end == NEVER


class Node(_Process):
    """A node as `everbell start` assembles it. Until ``start``, it only answers requests.

    ``own_executors`` replace the world's target. ``node_settings`` are such as ``roles``.
    """

    def __init__(self, world, name, redis=None, own_executors=(), **node_settings):
        super().__init__(world, name)
        node_settings = replace(world.settings.node, name=name, **node_settings)
        settings = replace(world.settings, node=node_settings)
        store = _Store(world, self.seed)
        clock = _Clock(world.base_us)
        executors = dict.fromkeys((kind.name for kind in KINDS), world.target) | {
            "external": ExternalExecutor(clock, store),
            "notify": NotifyExecutor(
                settings.notifications, clock, world.target, store, ProgramMail(world.target.mail)
            ),
        }
        executors.update(own_executors)
        self.store = store
        machine = Machine(clock, SimEntropy(self.seed), SimLoad(), executors, lambda _: InPlace())
        node = assemble(
            settings, Secrets("k" * 64), (store, redis), "", None, pid=1, machine=machine
        )
        self.engine = node.engine
        self.app = create_api(node)
        self.services = node.services
        self.side_tasks = node.side_tasks
        self.watches = []

    async def start(self):
        self.enter((f"host={HOST}", CONTAINERS), is_agent=False)
        await self.spawn(self._start())

    async def _start(self):
        await self.engine.start()
        self.watches = start_watches(self.engine, self.services, self.side_tasks)

    def stop(self, *, lets_finish):
        """Begin to shut down, and return the task that does it."""
        self.leave()
        return self.spawn(self._stop(lets_finish))

    async def _stop(self, lets_finish):
        for watch in self.watches:
            watch.cancel()
        if lets_finish:
            self.engine.step_aside(1)
            await self.engine.finish_runs()
        await self.engine.stop()
        self.world.loop.call_soon(self.kill, context=contextvars.Context())

    async def answer(self, work):
        """Return the result of a request to this node; None = it has died meanwhile."""
        done, _ = await asyncio.wait([self.spawn(work)], timeout=60)
        return done.pop().result() if done else None

    async def beat_after(self, hop_s):
        """Send a heartbeat as if all those that a hop has passed had been sent."""
        heartbeat = self.engine.heartbeat
        heartbeat.lease._ages_from_s += hop_s
        heartbeat.lease._ages_from_us += round(hop_s * US)
        token = OWNER.set(self)
        await heartbeat.step()
        OWNER.reset(token)


class Agent(_Process):
    """An agent that calls the routes of a node. It is its own ServerLink."""

    def __init__(self, world, name, key):
        super().__init__(world, name)
        self.key = key
        self.stopping = asyncio.Event()
        clock = SimClock(world.base_us)
        start = len(world.processes)
        executors = {kind.name: world.target for kind in KINDS if kind.runs_on_agents}
        own = Sync(
            protocol=PROTOCOL, instance="0" * 8, start=0, version="0", workers=20, format=FORMAT
        )
        own = replace(own, has_project_users=True, format=FORMAT)
        starts = iter(range(start * 1000, start * 1000 + 999))
        workplace = Workplace(clock, SimEntropy(self.seed), executors, BoundedSink)
        self.engine = AgentEngine(self, workplace, Installation(lambda: own, lambda: next(starts)))
        self.connect()
        self.task = self.spawn(self._run())

    def connect(self):
        self.enter((f"host={self.name}", ROLE), is_agent=True)
        self.is_cut = False
        self.world.stay(8)

    def cut(self):
        self.leave()
        self.is_cut = True

    def shut_down(self):
        """Begin to shut down, and return the task that ends then."""
        self.leave()
        self.stopping.set()
        self.task.add_done_callback(lambda _: self.kill(), context=contextvars.Context())
        return self.task

    async def _run(self):
        with contextlib.suppress(AuthenticationError):  # it was removed
            await self.engine.run(self.stopping, 5)

    async def sync(self, message):
        return await self._send("POST /agent/sync", message, Orders)

    async def wait(self):
        return (await self._send("GET /agent/wait", None, Hint)).has_work

    async def _send(self, route, message, kind):
        answer = None
        if (node := self.world.front()).is_working and not self.is_cut:
            answer = await self.world.as_agent(node, route, self.key, msgspec.to_builtins(message))
        if answer is not None and answer.status == 401:
            raise AuthenticationError("removed")
        if answer is None or answer.status != 200 or self.is_cut:
            raise StoreUnavailable("no reply")
        return msgspec.convert(answer.data, kind)


class LifeWorld:
    """``used``: the routes, fields and faults that have succeeded."""

    def __init__(self, seed, record, store, changes, begin, history_days):
        self.seed = seed
        self.record = record
        self.loop = asyncio.get_running_loop()
        self.base_us = begin * US
        self.shared = Shared(store)
        self.store = store
        self.settings = Settings(
            node=NodeSettings(host=HOST, labels=(CONTAINERS,)),
            engine=replace(Settings().engine, history_days=history_days),
            execution=Execution(project_uids=100_000),
            sign_in=SignIn(hours=744),
            telemetry=Telemetry(metrics=True),
        )
        self.chance = random.Random(f"{seed}/world")
        self.target = Target(self)
        self.processes = []
        self.agent_keys = {}
        self.used = set()
        self.stops = []
        self.busy_until = 0
        self.changes = changes
        self.written = asyncio.Event()
        self.unstarted = Node(self, "none")

    def now(self):
        return self.base_us / US + self.loop.time()

    def living(self, kind):
        return [
            process
            for process in self.processes
            if isinstance(process, kind) and process.entry and not process.is_over
        ]

    def nodes(self):
        return [node for node in self.living(Node) if node.is_working]

    def front(self):
        """Return the node that gets the next request."""
        return self.chance.choice(self.nodes() or [self.unstarted])

    async def start_node(self, name):
        await Node(self, name).start()
        self.stay(20)

    async def join(self, name, page):
        """Join with the token in a response, and start the agent."""
        token = Token.parse(re.search(r"ebj_[\w-]+", page)[0])
        key = (token.key, f"{self.chance.getrandbits(256):064x}")
        self.agent_keys[name] = key
        message = {"protocol": PROTOCOL, "token_secret": token.secret}
        await self.as_agent(self.front(), "POST /agent/join", key, message)
        self.start_agent(name)

    def start_agent(self, name):
        if name in self.agent_keys and all(agent.name != name for agent in self.living(Agent)):
            Agent(self, name, self.agent_keys[name])

    async def as_agent(self, node, route, key, message):
        client = AsgiClient(node.app, headers={"authorization": f"Bearer {':'.join(key)}"})
        answer = await node.answer(client.request(*route.split(), message))
        if answer is not None and answer.status == 200:
            self.used.add(route)
        return answer

    # --- time ------------------------------------------------------------------------------------

    def stop_at(self, time):
        """Let no hop pass a time."""
        if time > self.now():
            heapq.heappush(self.stops, time)

    def stay(self, seconds):
        """Don't hop for a while, so that every poll is on time."""
        self.busy_until = max(self.busy_until, self.now() + seconds)

    async def advance(self, limit):
        """Hop or wait, at most until ``limit``."""
        now = self.now()
        while self.stops and self.stops[0] < now:
            heapq.heappop(self.stops)
        stop = self.stops[0] if self.stops else NEVER
        hop_s = min(min(stop - LEAD_S, limit - 0.02) - now, LONGEST_HOP_S)
        if now >= self.busy_until and hop_s > SHORTEST_HOP_S:
            await self._hop(hop_s)
            await asyncio.sleep(0.02)
        else:
            await asyncio.sleep(max(min(limit - now, 1.0), 0.001))

    async def _hop(self, seconds):
        """Move the time, and renew all leases before anything else runs."""
        agents = {agent.name for agent in self.living(Agent) if agent.is_working and self.nodes()}
        sessions = await self.store.list_nodes() if agents else []
        steps = self.loop.steps
        shift = round(seconds * US)
        self.loop.hop(seconds)
        for session in sessions:
            if session.name in agents and session.state == "up":
                times = (session.heartbeat_us + shift, session.lease_until_us + shift)
                await self.store.heartbeat(
                    replace(session, heartbeat_us=times[0], lease_until_us=times[1])
                )
        for node in self.living(Node):
            await node.beat_after(seconds)
        assert self.loop.steps == steps, "a heartbeat has let other tasks run"

    async def close(self):
        """Record the parts that have crashed, and end all tasks."""
        for node in (process for process in self.processes if isinstance(process, Node)):
            crashes = [
                watch.exception()
                for watch in node.watches
                if watch.done() and not watch.cancelled()
            ]
            for error in filter(None, (node.engine.failure, *crashes)):
                self.record.errors.append(Violation(self.now(), "node crashed", repr(error)))
        self.loop.gate = lambda _: "run"
        self.target.is_recording = False
        for process in self.processes:
            self.loop.resume(process)
        me = asyncio.current_task()
        while tasks := [
            task for kept in self.loop.owned.values() for task in kept if task is not me
        ]:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks, timeout=1)
        await self.store.close()
