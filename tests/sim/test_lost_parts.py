"""Take away each thing that jobs need: wherever jobs stop, a message arrives or the calls stop.

The cluster has one node for each role, Redis and an agent, and a job for each way to get work.
"""

import asyncio
from contextlib import closing
from types import SimpleNamespace
from typing import NamedTuple, get_args

import pytest
from msgspec.structs import replace

from everbell.bootstrap import node_start
from everbell.config.schema import Role
from everbell.domain.run import Outcome
from everbell.executors.queue import QueueExecutor
from everbell.testing.virtual import SimClock
from everbell.usecases.context import LOCAL
from everbell.usecases.health import doctor, status
from support.callers.asgi import AsgiClient
from support.life.checker.record import Record
from support.life.observer import noting_store
from support.life.plan import YEAR_2027
from support.life.targets import ALERT_URL
from support.life.world import Agent, LifeWorld, Loop, Node
from support.virtual import memory_queue
from support.virtual.scenarios import as_test

pytestmark = pytest.mark.slow

ROLES = [role for role in get_args(Role) if role != "bus"]  # no job needs the control bus
PROMISED_S = 12 * 60
PERIOD_S = 60
COMMAND = {"kind": "command", "argv": ["true"]}
JOBS = {
    "plain": {"action": COMMAND},
    "on-agent": {"action": COMMAND, "run_on": "host=far"},
    "function": {"action": {"kind": "python", "function": "shop:work", "app": "shop"}},
    "message": {"action": {"kind": "queue", "driver": "mails"}},
}


class Heard(NamedTuple):
    at_s: float
    title: str
    jobs: set[str]


class Functions:
    """The executor of Python jobs, on a node that may lack their code."""

    def __init__(self, target):
        self.check = target.check
        self.close = target.close
        self.run = target.run
        self.has_code = True

    async def can_run(self, job):
        return self.has_code or job.name != "function"


class Messages(Functions):
    """The executor of queue jobs: the real one while Redis is lost, since no consumer is here."""

    def __init__(self, world, broker):
        super().__init__(world.target)
        queues = memory_queue.MemoryMessages(broker)
        real = QueueExecutor(world.settings, queues)
        self.run = lambda *args: (real if broker.lost else world.target).run(*args)


class Cluster:
    """``heard``: the messages of the alert. ``calls_s``: when the monitor was called."""

    def __init__(self, monkeypatch):
        world = LifeWorld(1, Record(), *noting_store({}), YEAR_2027, 30)
        self.world = world
        notifications = replace(
            world.settings.notifications, heartbeat_url="https://monitor.example"
        )
        world.settings = replace(world.settings, notifications=notifications)
        self.heard = []
        self.calls_s = []
        self.ran_s = {}
        self.nodes = {}
        self.broker = memory_queue.MemoryBroker(SimClock(world.base_us))
        self._perform = world.target.run
        world.target.run = self._receive
        self.functions = Functions(world.target)
        monkeypatch.setattr(node_start, "call_monitor", self._call_monitor)

    async def _call_monitor(self, *_):
        self.calls_s.append(self.world.now())

    async def _receive(self, work, cancel, sink):
        if isinstance(work.data, dict) and "events" in work.data:
            jobs = {event["job"] for event in work.data["events"]}
            self.heard.append(Heard(self.world.now(), work.data["title"], jobs))
            return Outcome(state="succeeded")
        self.ran_s[work.job_name] = self.world.now()
        return await self._perform(work, cancel, sink)

    async def start(self, role):
        redis = SimpleNamespace(
            ready=memory_queue.MemoryReadyQueue(self.broker),
            wakeups=memory_queue.MemoryWakeUps(self.broker),
            registry=memory_queue.MemoryRegistry(self.broker),
        )
        executors = {"python": self.functions, "queue": Messages(self.world, self.broker)}
        self.nodes[role] = Node(self.world, role, redis, executors, roles=(role,))
        await self.nodes[role].start()

    async def post(self, route, body):
        answer = await AsgiClient(self.world.unstarted.app, local=True).post(route, body)
        assert answer.status < 300, answer.text
        return answer

    async def begin(self):
        self.world.front = lambda: self.nodes["api"]
        for role in ROLES:
            await self.start(role)
        await self.world.join("far", (await self.post("/agents", {"name": "far"})).text)
        await self.post("/jobs", {"name": "ops", "action": {"kind": "notify", "to": [ALERT_URL]}})
        for name, fields in JOBS.items():
            await self.post("/jobs", {"name": name, "schedule": f"@every {PERIOD_S}s", **fields})
        await asyncio.sleep(PERIOD_S + 10)
        assert set(self.ran_s) == set(JOBS)
        assert self.heard == []

    async def take_away(self, part):
        if part in ROLES:
            self.nodes[part].kill()
        elif part == "database":
            for node in self.nodes.values():
                node.store._faults.outage = True
        elif part == "redis":
            self.broker.lost = True
        elif part == "agent":
            self.world.living(Agent)[0].kill()
        elif part == "function":
            self.functions.has_code = False
            await self.nodes["worker"].stop(lets_finish=False)
            await self.start("worker")

    def stopped_jobs(self):
        recent_s = self.world.now() - 2 * PERIOD_S
        return {name for name, at_s in self.ran_s.items() if at_s < recent_s}

    def calls_monitor(self):
        return self.calls_s[-1] > self.world.now() - 65  # the calls come once a minute


def run_with_cluster(scenario, _arguments):
    async def run(monkeypatch):
        cluster = Cluster(monkeypatch)
        try:
            await cluster.begin()
            await scenario(cluster)
        finally:
            await cluster.world.close()

    with pytest.MonkeyPatch.context() as monkeypatch, closing(Loop(1)) as loop:
        loop.run_until_complete(run(monkeypatch))


def with_cluster(scenario):
    """Decorate an async test that takes a ``Cluster`` in which each job has run."""
    return as_test(scenario, run_with_cluster)


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize(
    ("part", "stopped"),
    [
        ("api", {"on-agent"}),
        ("agent", {"on-agent"}),
        ("function", {"function"}),
        ("redis", {"message"}),
    ],
)
@with_cluster
async def test_a_message_names_each_job_that_stops_while_the_others_run(cluster, part, stopped):
    await cluster.take_away(part)
    await asyncio.sleep(PERIOD_S + PROMISED_S)

    assert cluster.stopped_jobs() == stopped
    assert {name for message in cluster.heard for name in message.jobs} == stopped
    assert cluster.calls_monitor()


@pytest.mark.parametrize("part", [*(role for role in ROLES if role != "api"), "database"])
@with_cluster
async def test_when_all_work_stops_a_message_arrives_and_the_calls_stop(cluster, part):
    await cluster.take_away(part)
    await asyncio.sleep(PERIOD_S + 120)

    assert "plain" in cluster.stopped_jobs()
    assert any(part in message.title for message in cluster.heard)
    assert not cluster.calls_monitor()


async def count_mentions(cluster, role):
    """Return how often `status` and `doctor` together name a role."""
    services = cluster.nodes["api"].services
    overview = await status.status(services, LOCAL)
    texts = [problem.title for problem in overview.server_problems]
    texts += [str(finding) for finding in await doctor.examine(services, LOCAL)]
    return sum(f"the role {role}" in text for text in texts)


@pytest.mark.parametrize("role", ["scheduler", "worker"])
@with_cluster
async def test_status_and_doctor_name_the_missing_role_until_a_node_has_it(cluster, role):
    await cluster.take_away(role)
    await asyncio.sleep(PERIOD_S + 120)
    assert await count_mentions(cluster, role) == 2

    await cluster.start(role)
    await asyncio.sleep(70)

    assert await count_mentions(cluster, role) == 0
    assert any(f"no longer lacks a {role}" in message.title for message in cluster.heard)
    assert cluster.calls_monitor()


@pytest.mark.parametrize("is_held", [False, True])
@with_cluster
async def test_without_a_worker_a_queued_run_stops_the_calls_unless_it_is_held(cluster, is_held):
    for name in JOBS:
        await cluster.post(f"/jobs/{name}/disable", {})
    await cluster.take_away("worker")

    await cluster.post("/jobs/plain/runs", {})
    if is_held:
        await cluster.post("/holds", {"scope": "all"})
    await asyncio.sleep(120)

    assert cluster.calls_monitor() == is_held
    is_silent = cluster.heard == []
    assert is_silent == is_held


@with_cluster
async def test_why_names_a_drained_scheduler(cluster):
    await cluster.post("/nodes/scheduler/drain", {})
    await asyncio.sleep(PERIOD_S + 35)
    root = AsgiClient(cluster.nodes["api"].app, local=True)

    response = await root.request("GET", "/jobs/plain/why")

    assert "`scheduler` is drained" in response.text


async def add_credential(cluster, name):
    response = await cluster.post("/credentials", {"name": name, "scopes": ["read"]})
    return response.data


async def scrape(cluster, credential):
    login = f"Bearer {credential['api_key']}:{credential['api_secret']}"
    client = AsgiClient(cluster.nodes["api"].app, headers={"authorization": login})
    return await client.request("GET", "/metrics")


@with_cluster
async def test_without_the_database_a_key_that_was_last_accepted_gets_metrics(cluster):
    known = await add_credential(cluster, "known")
    response = await scrape(cluster, known)
    assert "everbell_database_up 1.0" in response.text

    await cluster.take_away("database")

    for _ in range(2):  # before and after a heartbeat has failed
        response = await scrape(cluster, known)
        assert "everbell_database_up 0.0" in response.text
        assert "everbell_lease_age_seconds" in response.text
        assert "everbell_jobs_need_attention" not in response.text
        await asyncio.sleep(20)


@with_cluster
async def test_without_the_database_no_other_key_gets_metrics(cluster):
    known = await add_credential(cluster, "known")
    revoked = await add_credential(cluster, "revoked")
    unused = await add_credential(cluster, "unused")
    wrong_secret = known | {"api_secret": "wrong"}
    assert (await scrape(cluster, known)).status == 200
    assert (await scrape(cluster, revoked)).status == 200
    root = AsgiClient(cluster.world.unstarted.app, local=True)
    await root.request("DELETE", f"/credentials/{revoked['id']}")
    assert (await scrape(cluster, revoked)).status == 401

    await cluster.take_away("database")

    for _ in range(2):  # before and after a heartbeat has failed
        assert (await scrape(cluster, wrong_secret)).status == 503
        assert (await scrape(cluster, revoked)).status == 503
        assert (await scrape(cluster, unused)).status == 503
        assert (await scrape(cluster, known)).status == 200
        await asyncio.sleep(20)
