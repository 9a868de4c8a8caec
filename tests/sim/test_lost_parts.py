"""Take away each thing that jobs need: wherever jobs stop, a message arrives or the calls stop.

The cluster has one node for each role, Redis and an agent, and a job for each way to get work.
"""

import asyncio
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
from support import memory_queue
from support.asgi import AsgiClient
from support.life.checker.record import Record
from support.life.observer import noting_store
from support.life.plan import YEAR_2027
from support.life.targets import ALERT_URL
from support.life.world import Agent, Loop, Node, World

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
        self.check, self.close, self.run = target.check, target.close, target.run
        self.has_code = True

    async def can_run(self, job):
        return self.has_code or job.name != "function"


class Messages(Functions):
    """The executor of queue jobs: the real one while Redis is lost, since no consumer is here."""

    def __init__(self, world, broker):
        super().__init__(world.target)
        queues = memory_queue.MemoryMessages(broker)
        real = QueueExecutor(world.settings, SimClock(world.base_us), queues)
        self.run = lambda *args: (real if broker.lost else world.target).run(*args)


class Cluster:
    """``heard``: the messages of the alert. ``calls_s``: when the monitor was called."""

    def __init__(self, monkeypatch):
        self.world = world = World(1, Record(), *noting_store({}), YEAR_2027, 30)
        notifications = replace(
            world.settings.notifications, heartbeat_url="https://monitor.example"
        )
        world.settings = replace(world.settings, notifications=notifications)
        self.heard, self.calls_s, self.ran_s, self.nodes = [], [], {}, {}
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
        assert (set(self.ran_s), self.heard) == (set(JOBS), [])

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

    def is_calling(self):
        return self.calls_s[-1] > self.world.now() - 65


def play(story, monkeypatch):
    async def whole():
        cluster = Cluster(monkeypatch)
        try:
            await cluster.begin()
            await story(cluster)
        finally:
            await cluster.world.close()

    loop = Loop(1)
    try:
        loop.run_until_complete(whole())
    finally:
        loop.close()


@pytest.mark.parametrize(
    ("part", "stopped"),
    [
        ("api", {"on-agent"}),
        ("agent", {"on-agent"}),
        ("function", {"function"}),
        ("redis", {"message"}),
    ],
)
def test_a_message_names_each_job_that_stops_while_the_others_run(part, stopped, monkeypatch):
    async def story(cluster):
        await cluster.take_away(part)
        await asyncio.sleep(PERIOD_S + PROMISED_S)
        assert cluster.stopped_jobs() == stopped
        assert {name for message in cluster.heard for name in message.jobs} == stopped
        assert cluster.is_calling()

    play(story, monkeypatch)


@pytest.mark.parametrize("part", [*(role for role in ROLES if role != "api"), "database"])
def test_when_all_work_stops_a_message_arrives_and_the_calls_stop(part, monkeypatch):
    async def story(cluster):
        await cluster.take_away(part)
        await asyncio.sleep(PERIOD_S + 120)
        assert "plain" in cluster.stopped_jobs()
        assert any(part in message.title for message in cluster.heard)
        assert not cluster.is_calling()

    play(story, monkeypatch)


@pytest.mark.parametrize("role", ["scheduler", "worker"])
def test_status_and_doctor_name_the_missing_role_until_a_node_has_it(role, monkeypatch):
    async def story(cluster):
        services = cluster.nodes["api"].services

        async def named():
            problems = (await status.status(services, LOCAL)).server_problems
            findings = await doctor.examine(services, LOCAL)
            texts = [problem.title for problem in problems] + list(map(str, findings))
            return sum(f"the role {role}" in text for text in texts)

        await cluster.take_away(role)
        await asyncio.sleep(PERIOD_S + 120)
        assert await named() == 2
        await cluster.start(role)
        await asyncio.sleep(70)
        assert await named() == 0
        assert f"no longer lacks a {role}" in " ".join(each.title for each in cluster.heard)
        assert cluster.is_calling()

    play(story, monkeypatch)


@pytest.mark.parametrize("is_held", [False, True])
def test_without_a_worker_a_queued_run_stops_the_calls_unless_it_is_held(is_held, monkeypatch):
    async def story(cluster):
        for name in JOBS:
            await cluster.post(f"/jobs/{name}/disable", {})
        await cluster.take_away("worker")
        await cluster.post("/jobs/plain/runs", {})
        if is_held:
            await cluster.post("/holds", {"scope": "all"})
        await asyncio.sleep(120)
        assert (cluster.is_calling(), not cluster.heard) == (is_held, is_held)

    play(story, monkeypatch)


def test_why_names_a_drained_scheduler(monkeypatch):
    async def story(cluster):
        await cluster.post("/nodes/scheduler/drain", {})
        await asyncio.sleep(PERIOD_S + 35)
        root = AsgiClient(cluster.nodes["api"].app, local=True)
        assert "`scheduler` is drained" in (await root.request("GET", "/jobs/plain/why")).text

    play(story, monkeypatch)


def test_metrics_answer_without_the_database_to_the_keys_that_were_last_accepted(monkeypatch):
    async def story(cluster):
        keys = {}
        for name in ("known", "revoked", "unused"):
            keys[name] = (
                await cluster.post("/credentials", {"name": name, "scopes": ["read"]})
            ).data

        async def scrape(name, secret=""):
            login = f"Bearer {keys[name]['api_key']}:{secret or keys[name]['api_secret']}"
            client = AsgiClient(cluster.nodes["api"].app, headers={"authorization": login})
            return await client.request("GET", "/metrics")

        assert "everbell_database_up 1.0" in (await scrape("known")).text
        assert (await scrape("revoked")).status == 200
        root = AsgiClient(cluster.world.unstarted.app, local=True)
        await root.request("DELETE", f"/credentials/{keys['revoked']['id']}")
        assert (await scrape("revoked")).status == 401
        await cluster.take_away("database")
        for _ in range(2):  # before and after a heartbeat has failed
            text = (await scrape("known")).text
            assert "everbell_database_up 0.0" in text
            assert "everbell_lease_age_seconds" in text
            assert "everbell_jobs_need_attention" not in text
            refused = [
                await scrape("known", "wrong"),
                await scrape("revoked"),
                await scrape("unused"),
            ]
            assert [answer.status for answer in refused] == [503] * 3
            await asyncio.sleep(20)

    play(story, monkeypatch)
