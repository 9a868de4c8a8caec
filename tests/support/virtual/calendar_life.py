"""One node in virtual time that hardly polls, so that months pass in a moment.

Its job is a callback. Times are texts in UTC, such as ``2027-03-01 06:00``, or ``06:00`` for today.
"""

import asyncio
import dataclasses
from datetime import UTC, datetime
from urllib.parse import parse_qs, urlsplit

from msgspec.structs import replace

from everbell.config.schema import Engine, NodeSettings, Settings
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.run import Outcome
from everbell.domain.times import US
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.cluster.heartbeat import Identity
from everbell.engine.node import NodeEngine
from everbell.shapes.job_draft import Draft
from everbell.stores.sqlite import SqliteStore
from everbell.testing.kit import RARELY_S
from everbell.testing.virtual import SimClock, SimEntropy, SimLoad, VirtualLoop
from everbell.usecases import holds
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.projects.projects import make_default
from everbell.usecases.runs import skipping
from support.sim.world import SimSink
from support.virtual.scenarios import as_test

START = datetime(2027, 3, 1, tzinfo=UTC)
"""A Monday."""
PLAIN = HttpAction(url="http://app.test/run")
WITH_PERIOD = HttpAction(
    url="http://app.test/export?from=${run.previous_slot:unix}&to=${run.slot:unix}", template=True
)
WITH_DATE = HttpAction(url="http://app.test/export?day=${run.slot:date}", template=True)
SECRET = b"s" * 32
_SETTINGS = Settings(
    node=NodeSettings(heartbeat=RARELY_S, lease=40 * RARELY_S), engine=Engine(poll=RARELY_S)
)


@dataclasses.dataclass(frozen=True)
class Call:
    """What the receiver got, and when."""

    job: str
    at: datetime
    slot: datetime
    query: dict[str, str]
    """For a command, its variables with dates."""


class Receiver:
    """The executor of callbacks and commands. It fails while ``is_failing``."""

    def __init__(self, clock):
        self._clock = clock
        self.calls = []
        self.is_failing = False

    def check(self, action):
        """Accept everything."""

    async def close(self):
        """Do nothing."""

    async def run(self, work, _cancel, _sink):
        at = datetime.fromtimestamp(round(self._clock.now_us() / US), UTC)
        if isinstance(work.action, HttpAction):
            values = parse_qs(urlsplit(work.action.url).query)
            query = {name: value for name, [value] in values.items()}
        else:
            query = work.read_dates().variables
        slot = datetime.fromtimestamp(work.run.key.slot_us / US, UTC)
        self.calls.append(Call(work.job_name, at, slot, query))
        if self.is_failing:
            return Outcome(state="failed", code=400, retryable=False)
        return Outcome(state="succeeded", code=200)


class CalendarLife:
    """The node, its receiver, and a user. ``notes`` are the warnings of the user's last change."""

    def __init__(self, store):
        self.clock = SimClock(int(START.timestamp()) * US)
        self.receiver = Receiver(self.clock)
        self.store = store
        self.notes = []
        entropy = SimEntropy("life")
        dependencies = NodeDependencies(
            store=store,
            clock=self.clock,
            entropy=entropy,
            load=SimLoad(),
            executors={"http": self.receiver, "command": self.receiver},
            new_sink=SimSink,
            secret_key=SECRET,
        )
        identity = Identity(name="node", host="sim", pid=1, version="0", workers=10)
        self.engine = NodeEngine(_SETTINGS, dependencies, identity)
        self.services = Services(
            store=store,
            clock=self.clock,
            entropy=entropy,
            settings=_SETTINGS,
            secret_key=SECRET,
            checks=dict.fromkeys(("http", "command"), self.receiver.check),
            signals=self.engine,
            warn=lambda text: self.notes.append(str(text)),
        )

    async def start(self):
        await make_default(self.store, self.clock, self.services.entropy)
        for service in self.engine.services():
            service.poll_every(RARELY_S)
        await self.engine.start()

    def now(self):
        return datetime.fromtimestamp(self.clock.now_us() / US, UTC)

    def time(self, text):
        whole = text if "-" in text else f"{self.now():%Y-%m-%d} {text}"
        return datetime.fromisoformat(whole).replace(tzinfo=UTC)

    async def until(self, time):
        """Let time pass."""
        at = self.time(time) if isinstance(time, str) else time
        assert at >= self.now()
        await asyncio.sleep((at - self.now()).total_seconds() + 0.001)

    async def create(self, schedule, name="job", action=PLAIN, **fields):
        definition = Definition(name=name, action=action, schedule=schedule, **fields)
        [job] = await jobs.create(self.services, LOCAL, [Draft(definition=definition)])
        return job

    async def job(self, name="job"):
        return await jobs.find(self.services, LOCAL, name)

    async def edit(self, schedule=None, name="job", **fields):
        self.notes.clear()
        if schedule is not None:
            fields["schedule"] = schedule

        def changed(job):
            return Draft(definition=replace(job.definition, **fields), enabled=job.enabled)

        return await jobs.change(self.services, LOCAL, name, changed)

    async def switch(self, *, enabled):
        await jobs.set_enabled(self.services, LOCAL, "job", enabled)

    async def hold(self, name="job"):
        return await holds.add(self.services, LOCAL, "job", name)

    async def release(self, hold, choice):
        await holds.release(self.services, LOCAL, hold.id, choice)

    async def skip_next(self, name="job", *, instead=None):
        at_us = None if instead is None else int(self.time(instead).timestamp()) * US
        request = skipping.SkipRequest(instead=instead is not None, at_us=at_us)
        await skipping.skip(self.services, LOCAL, await self.job(name), request)

    def calls(self, since="2027-03-01", name="job"):
        """Return when the receiver was called, to the minute and without the year."""
        calls = (call for call in self.receiver.calls if call.job == name)
        return [f"{call.at:%m-%d %H:%M}" for call in calls if call.at >= self.time(since)]

    def periods(self, name="job"):
        """Return the periods that the receiver got, in the order of their ends (s)."""
        queries = (call.query for call in self.receiver.calls if call.job == name)
        return sorted(((int(query["from"]), int(query["to"])) for query in queries), key=max)


def live(scenario):
    """Run an async function that takes a ``CalendarLife``, and return its result."""
    loop = VirtualLoop(1)

    async def run():
        life = CalendarLife(SqliteStore.in_memory())
        await life.start()
        try:
            return await scenario(life)
        finally:
            await life.engine.stop()
            await life.store.close()
            assert not life.engine.failure

    try:
        return loop.run_until_complete(run())
    finally:
        loop.close()


def in_calendar_life(scenario):
    """Decorate an async test that takes a ``CalendarLife``."""
    return as_test(scenario, lambda test, _arguments: live(test))
