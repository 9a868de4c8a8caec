"""Two whole nodes on one PostgreSQL, each with its own connections and its own API.

Retries happen in real time, so that the database has to decide between two transactions. Holds
happen in virtual time, so that an outage of minutes takes no time and a start can be exact.
"""

import asyncio
import time
from contextlib import ExitStack, asynccontextmanager
from typing import NamedTuple

import msgspec
import pytest

from everbell.bootstrap.assembly import Machine, assemble
from everbell.bootstrap.node_api import create_api
from everbell.config.schema import Settings
from everbell.config.secrets import Secrets
from everbell.domain.run import Outcome
from everbell.domain.runs.states import FINAL
from everbell.domain.times import DAY_US, HOUR_US, US, iso
from everbell.engine.base.node_clock import GAP_S
from everbell.executors.registry import build_executors
from everbell.stores.postgres import PostgresStore
from everbell.system import SystemClock
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad
from everbell.usecases.offload import InPlace
from support.callers.asgi import AsgiClient
from support.eventually import eventually
from support.outages.installation import BlockingStore
from support.virtual.virtual_network import NetworkLoop

COMMAND = {"kind": "command", "argv": ["work"]}
HEARTBEAT_S = 5
OUTAGE_S = GAP_S + 30
"""After such a gap, a node without NTP can't tell whether its clock is ahead."""


class Start(NamedTuple):
    slot_us: int
    at_us: int


class TwoNodes:
    """The nodes `a` and `b`. This also stands in for their commands, and records their starts."""

    def __init__(self, stores, clock):
        self.clock = clock
        self.starts = []
        self.outcome = Outcome(state="succeeded", code=0)
        self.api = {}
        self._stores = dict(zip("ab", stores, strict=True))
        self._entropy = SimEntropy("two nodes")
        self._engines = {}

    async def run(self, work, cancel, sink):
        self.starts.append(Start(work.slot_us, self.clock.now_us()))
        return self.outcome

    def check(self, action):
        """Accept every command."""

    async def close(self):
        """Leave nothing open."""

    async def start(self, *names):
        for name in names:
            store = self._stores[name]
            node_settings = {"host": name, "name": name, "heartbeat": HEARTBEAT_S, "lease": 60}
            settings = msgspec.convert({"node": node_settings}, Settings)
            executors = build_executors(settings, self.clock, "test", None, store=store)
            executors |= {"command": self}
            machine = Machine(self.clock, self._entropy, SimLoad(), executors, lambda _: InPlace())
            node = assemble(settings, Secrets("k" * 64), (store, None), "", None, machine=machine)
            await node.engine.start()
            self._engines[name] = node.engine
            self.api[name] = AsgiClient(create_api(node), local=True)

    async def stop(self, *names):
        for name in names:
            engine = self._engines.pop(name)
            await engine.stop()
            assert not engine.failure

    @asynccontextmanager
    async def running(self):
        await self.start("a", "b")
        try:
            yield self
        finally:
            await self.stop(*self._engines)

    async def create(self, path, body):
        response = await self.api["a"].post(path, body)
        assert response.status < 300, response.text
        return response.data

    async def ended_runs(self):
        """Wait until there are runs and all have ended, and return their states."""

        async def states():
            found = [run["state"] for run in (await self.api["b"].get("/runs")).data]
            return all(state in FINAL for state in found) and sorted(found)

        return await eventually(states, within_s=40, poll_s=0.05)


@pytest.fixture
def url(postgres_server):
    return postgres_server.url(postgres_server.migrated_database())


@pytest.fixture
async def nodes(url):
    stores = [await PostgresStore.open(url) for _ in range(2)]
    try:
        async with TwoNodes(stores, SystemClock()).running() as running:
            yield running
    finally:
        for store in stores:
            await store.close()


def let_retries_meet(monkeypatch):
    """Make two requests wait for each other after their checks, and then write at once."""
    barrier = asyncio.Barrier(2)

    def together(write):
        async def wait_and_write(store, runs):
            async with asyncio.timeout(40):
                await barrier.wait()
            return await write(store, runs)

        return wait_and_write

    for name in ("queue_work", "retry_failed"):
        monkeypatch.setattr(PostgresStore, name, together(getattr(PostgresStore, name)))


ONE_RUN = "/runs/{id}/retry"
ALL_FAILED = "/failed-work/retry"


@pytest.mark.parametrize(
    "paths",
    [(ONE_RUN, ONE_RUN), (ALL_FAILED, ALL_FAILED), (ONE_RUN, ALL_FAILED)],
    ids=["one run", "all failed work", "both ways"],
)
async def test_the_same_retry_through_both_nodes_does_the_work_once(nodes, monkeypatch, paths):
    nodes.outcome = Outcome(state="failed", code=1)
    await nodes.create("/jobs", {"name": "send", "action": COMMAND, "overlap": "allow"})
    failed = await nodes.create("/jobs/send/runs", {"data": {"order": 7}})
    assert await nodes.ended_runs() == ["failed"]
    nodes.outcome = Outcome(state="succeeded", code=0)
    nodes.starts.clear()
    let_retries_meet(monkeypatch)

    responses = await asyncio.gather(
        *(
            api.post(path.format(id=failed["id"]), {})
            for api, path in zip(nodes.api.values(), paths, strict=True)
        )
    )

    assert all(response.status < 300 for response in responses), responses
    assert await nodes.ended_runs() == ["failed", "succeeded"]
    assert len(nodes.starts) == 1


class HoldStory:
    """A job that runs every 5 s, and a global hold after which each blocked slot runs."""

    STEP_US = 5 * US

    def __init__(self, nodes):
        self.nodes = nodes
        self.clock = nodes.clock

    async def hold_for(self, seconds):
        """Create the job, let it run twice, and hold it through the node `a`."""
        job = {"name": "tick", "action": COMMAND, "schedule": "*/5 * * * * *"}
        await self.nodes.create("/jobs", job)
        await eventually(lambda: len(self.nodes.starts) == 2, poll_s=0.5)
        await self.clock.sleep(1)
        self.from_us = self.clock.now_us()
        self.until_us = self.from_us + round(seconds * US)
        await self.nodes.create(
            "/holds", {"scope": "all", "until": iso(self.until_us), "then": "each"}
        )

    async def seconds_late(self):
        """Wait for the first start since the hold began; return how long after its end that is."""

        def first_start():
            return next((start for start in self.nodes.starts if start.at_us > self.from_us), None)

        start = await eventually(first_start, within_s=300, poll_s=1)
        return (start.at_us - self.until_us) / US

    async def assert_each_slot_ran_once(self):
        until_us = self.clock.now_us() + self.STEP_US
        await self.clock.sleep(15)
        slots = sorted(start.slot_us for start in self.nodes.starts if start.slot_us < until_us)
        assert slots == list(range(slots[0], until_us, self.STEP_US))
        ledger = await self.nodes.api["b"].get(f"/runs?limit=200&to={iso(until_us - 1)}")
        assert [run["state"] for run in ledger.data] == ["succeeded"] * len(slots)


@pytest.fixture(params=[True, False], ids=["with NTP", "without NTP"])
def has_ntp(request):
    return request.param


@pytest.fixture
def play(url, has_ntp):
    """Return a function that plays a scenario, which takes a `HoldStory`, in virtual time."""
    # PostgreSQL's partitions follow the real date.
    clock = SimClock((time.time_ns() // 1000 // DAY_US - 1) * DAY_US + 12 * HOUR_US)
    clock.is_synchronized = lambda: has_ntp

    async def on_nodes(scenario):
        async with TwoNodes(stores, clock).running() as nodes:
            await scenario(HoldStory(nodes))

    with ExitStack() as stack:
        stores = [
            stack.enter_context(BlockingStore.open(PostgresStore.open(url, connections=1)))
            for _ in range(2)
        ]
        yield lambda scenario: asyncio.run(on_nodes(scenario), loop_factory=NetworkLoop)


async def stop_both_for_long(story):
    await story.nodes.stop("a", "b")
    await story.clock.sleep(OUTAGE_S)
    await story.nodes.start("a", "b")


def test_a_hold_after_an_outage_ends_on_time_although_its_node_stops(play):
    async def scenario(story):
        await story.nodes.create("/jobs", {"name": "earlier", "action": COMMAND})
        await stop_both_for_long(story)
        await story.hold_for(13)
        await story.clock.sleep(4)

        await story.nodes.stop("a")

        assert 0 <= await story.seconds_late() <= 1
        await story.assert_each_slot_ran_once()

    play(scenario)


def test_a_hold_ends_on_time_although_a_node_was_stopped_for_most_of_it(play):
    async def scenario(story):
        await story.hold_for(OUTAGE_S + 13)

        await story.nodes.stop("a")
        await story.clock.sleep(OUTAGE_S)
        await story.nodes.start("a")

        assert 0 <= await story.seconds_late() <= 1
        await story.assert_each_slot_ran_once()

    play(scenario)


def test_a_hold_across_an_outage_of_both_nodes_loses_no_slot(play, has_ntp):
    async def scenario(story):
        await story.hold_for(OUTAGE_S + 13)

        await stop_both_for_long(story)

        # Without NTP, nothing proves that the outage took any time, and an early end is worse.
        # So the hold ends later by the time since the last heartbeat before the outage.
        allowed_s = 1 if has_ntp else OUTAGE_S + HEARTBEAT_S + 1
        assert 0 <= await story.seconds_late() <= allowed_s
        await story.assert_each_slot_ran_once()

    play(scenario)
