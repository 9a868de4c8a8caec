"""A whole node in virtual time, with real callbacks, threads and SQL. Receivers count its work."""

import asyncio
import contextlib
import inspect
import threading
from collections import defaultdict
from typing import NamedTuple

import msgspec
from aiohttp import web

from everbell import context
from everbell.config.schema import Settings
from everbell.core.attempts.functions import Functions, describe
from everbell.domain.errors import StoreUnavailable
from everbell.domain.jobs.actions import HttpAction, PythonAction
from everbell.domain.jobs.definition import Definition
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.cluster.heartbeat import Identity
from everbell.engine.node import NodeEngine
from everbell.executors.output import BoundedSink
from everbell.executors.registry import build_executors
from everbell.ports.store import RunFilter
from everbell.shapes.job_draft import Draft
from everbell.stores.sqlite import SqliteStore
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.eventually import eventually
from support.virtual.scenarios import as_test
from support.virtual.virtual_network import NetworkLoop

BASE_US = 1_800_000_000_000_000
SICK = 8001
HEALTHY = 8002
"""The ports of two destinations. Both serve all paths; tests send their trouble to the first."""
OTHERS = range(9000, 9200)
"""The ports of further destinations."""
THREAD = PythonAction(function="receivers:work", app="test")


def call(port, path, **fields):
    """Return a callback to a receiver. ``NodeWithReceivers`` describes the special paths."""
    return HttpAction(url=f"http://127.0.0.1:{port}/{path}", **fields)


class Load(SimLoad):
    is_high = False

    def rss_bytes(self):
        return 1 << (40 if self.is_high else 20)

    def cpu_percent(self):
        return 100.0 * self.is_high


class Database:
    """The store as the node sees it."""

    def __init__(self, store):
        self._store = store
        self.is_down = False

    def __getattr__(self, name):
        method = getattr(self._store, name)

        async def unless_down(*args, **named):
            if self.is_down:
                message = "the database is down"
                raise StoreUnavailable(message)
            return await method(*args, **named)

        return unless_down if inspect.iscoroutinefunction(method) else method


class NodeMessage(NamedTuple):
    """An alert about the node itself, and the path that received it."""

    path: str
    data: dict


class NodeWithReceivers:
    """Until ``recover``, the paths `fails` and `hangs` do that, and so does the function.

    The path `slow` always accepts two requests in a second, and answers the others with 429.
    The path `drops` closes the connection after its first request, without a response.
    The path `limited` obeys ``limit``, one of ``support.virtual.rate_limits``.

    ``arrived`` and ``done`` have the ids of runs, by path; the function's path is `thread`.
    ``requests`` has the time of each request, by port. ``about_node`` has the path and the data
    of each message that the node sent about itself.
    """

    def __init__(self, settings):
        sections = defaultdict(dict)
        for key, value in settings.items():
            section, name = key.split(".")
            sections[section][name] = value
        self.settings = msgspec.convert(sections, Settings)
        self.clock = SimClock(BASE_US)
        self.load = Load()
        self.store = SqliteStore.in_memory()
        self.arrived = defaultdict(list)
        self.done = defaultdict(list)
        self.requests = defaultdict(list)
        self._recovered = asyncio.Event()
        self._threads_may_end = threading.Event()
        self.about_node = []
        self._accepted_s = []
        self.limit = None
        self.sends_retry_after = False
        self.most_hanging = 0
        self._hanging = 0
        self._entropy = SimEntropy("x")
        self._new_node()

    def _new_node(self, name="node"):
        settings = self.settings
        self.database = Database(self.store)
        functions = Functions()
        self.functions = functions
        functions.add("test", describe(THREAD.function, self._work))
        executors = build_executors(settings, self.clock, "1", functions, store=self.database)
        self._threads = executors["python"]._threads
        shared = {"clock": self.clock, "entropy": self._entropy, "secret_key": b"k" * 32}
        parts = NodeDependencies(
            store=self.database,
            load=self.load,
            executors=executors,
            new_sink=lambda _: BoundedSink(10_000),
            **shared,
        )
        self.node = NodeEngine(settings, parts, Identity(name, "host", 1, "1", 1))
        checks = {kind: executor.check for kind, executor in executors.items()}
        self.services = Services(
            store=self.store, settings=settings, checks=checks, signals=self.node, **shared
        )

    def _work(self):
        self.arrived["thread"].append(context().run_id)
        self._threads_may_end.wait()
        self.done["thread"].append(context().run_id)

    def threads_are_busy(self):
        blocked = 0 if self._threads_may_end.is_set() else len(self.arrived["thread"])
        return self._threads._busy + len(getattr(self._threads, "stuck", ())) > blocked

    async def receive(self, request):
        path = request.path[1:]
        body = await request.json()
        ids = [sent["run"]["id"] for sent in (body if isinstance(body, list) else [body])]
        self.arrived[path] += ids
        if path != "alert":
            self.requests[request.url.port].append(self.clock.monotonic())
        if isinstance(body, dict) and "node" in (data := body["job"]["data"] or {}):
            self.about_node.append(NodeMessage(path, data))
        if path == "fails" and not self._recovered.is_set():
            return web.Response(status=503)
        if path == "drops" and self.arrived[path] == ids:
            request.transport.close()
        if path == "slow":
            now_s = self.clock.monotonic()
            if sum(now_s - at_s < 0.999 for at_s in self._accepted_s) >= 2:
                return web.Response(status=429, headers={"Retry-After": "1"})
            self._accepted_s.append(now_s)
        if path == "limited":
            retry_after_s = self.limit.refusal(self.clock.monotonic())
            if retry_after_s is not None:
                headers = {"Retry-After": str(retry_after_s)} if self.sends_retry_after else {}
                return web.Response(status=429, headers=headers)
            await self.clock.sleep(getattr(self.limit, "call_s", 0))
        if path == "hangs":
            self._hanging += 1
            self.most_hanging = max(self.most_hanging, self._hanging)
            try:
                await self._recovered.wait()
            finally:
                self._hanging -= 1
        self.done[path] += ids
        return web.Response()

    async def restart(self, down_s=0):
        """Shut the node down cleanly, and start a new one after ``down_s``."""
        await self.node.stop()
        await self.clock.sleep(down_s)
        self._new_node()
        await self.node.start()

    async def kill(self):
        """Kill the node, which stores nothing more, and start a new one."""
        self.database.is_down = True
        for service in self.node.services():
            await service.stop()
        self.node.run_loop.abandon()
        for executor in self.node.dependencies.executors.values():
            await executor.close()
        self._new_node()
        await self.node.start()

    @contextlib.asynccontextmanager
    async def second_node(self):
        """Start another node, which gets the requests from now on. Then stop the first one."""
        first = self.node
        self._new_node("second")
        await self.node.start()
        try:
            yield
            assert not first.failure
        finally:
            await first.stop()

    def recover(self):
        """End the high load, and let everything that fails or hangs succeed."""
        self.load.is_high = False
        self._recovered.set()
        self._threads_may_end.set()

    async def job(self, name, action, project=None, **fields):
        """Create a job, and return it."""
        draft = Draft(definition=Definition(name=name, action=action, **fields), project=project)
        return (await jobs.create(self.services, LOCAL, [draft]))[0]

    async def request(self, job, count=1):
        """Request manual runs, and return them."""
        return [await runs.trigger(self.services, job) for _ in range(count)]

    async def ledger(self, job):
        """Return the stored runs of a job, newest first."""
        return await self.store.list_runs(RunFilter(job_id=job.id), 10_000)

    async def wait_for_request(self, port):
        """Wait for the next request to a port."""
        count = len(self.requests[port])
        await eventually(lambda: len(self.requests[port]) > count, within_s=60, poll_s=0.05)


def run_with_receivers(scenario, settings=None):
    """Run ``scenario(world)`` on a node with these settings, such as {"engine.max_queue": 1}."""

    async def run():
        loop = asyncio.get_running_loop()
        world = NodeWithReceivers(settings or {})
        server = web.Server(world.receive, handler_cancellation=True, access_log=None)
        loop.servers = dict.fromkeys((SICK, HEALTHY, *OTHERS), server)
        loop.threads_are_busy = world.threads_are_busy
        await world.node.start()
        try:
            await scenario(world)
            assert not world.node.failure
        finally:
            world.recover()
            await world.node.stop()
            await server.shutdown(1)
            await world.store.close()

    with asyncio.Runner(loop_factory=NetworkLoop) as runner:
        runner.run(run())


def with_receivers(settings=None):
    """Decorate an async test that takes a ``NodeWithReceivers``, whose node has these settings.

    If the test has a parameter named ``settings``, the node gets those too.
    """

    def runner(scenario, arguments):
        common = settings or {}
        run_with_receivers(scenario, common | arguments.get("settings", {}))

    return lambda scenario: as_test(scenario, runner)
