"""A stage in virtual time for stories about agents."""

import asyncio
import inspect
from unittest.mock import Mock

from everbell.config.schema import Settings
from everbell.domain.job import NotifyAction
from everbell.domain.run import Outcome
from everbell.executors.notify.reader import AlertReader
from everbell.ports.store import RunFilter
from everbell.testing.virtual import SimClock, SimEntropy, VirtualLoop
from everbell.usecases.alerts import alerts
from everbell.usecases.context import Services
from support.contracts.making import NOW, add_job, new_run
from support.memory_store import MemoryStore
from support.sim.agents import AgentLife, Fleet
from support.sim.cluster import SECRET, Cluster


class Story:
    """One node and the agent ``a0``, whose commands take ``duration_s``; ``a1`` can be started.

    ``starts`` and ``kills`` have the numbers of attempts.
    """

    def __init__(self, loop):
        self.store = MemoryStore()
        self.cluster = Cluster(1, loop, self.store, settings=Settings(), base_us=NOW)
        self.fleet = Fleet(self.cluster, 2, 4, set())
        self.starts, self.kills, self.duration_s = [], [], 500
        self.outcome = Outcome(state="succeeded", code=0)
        self.line, self.watch = b"x", None
        self.services = Services(self.store, SimClock(NOW), SimEntropy(""), Settings(), SECRET)

    async def begin(self):
        """Start the node and the agent."""
        self.node = self.cluster.boot(0)
        self.node.poll_less()
        self.start_agent()
        await asyncio.sleep(5)

    def start_agent(self, **fields):
        """Start a process of ``a0``. ``fields`` are those of its syncs."""
        self.agent = self.start_other(0, **fields)

    def start_other(self, number=1, **fields):
        """Start a process of an agent, and return it."""
        agent = self.fleet.agents[number]
        life = self.fleet.lives[agent] = AgentLife(self.fleet, agent, **fields)
        life.executor.run = self._command
        return life

    async def _command(self, work, cancel, sink):
        self.starts.append(work.run.attempt)
        try:
            for _ in range(self.duration_s):
                if cancel.is_set():
                    self.kills.append(work.run.attempt)
                    return Outcome(state="cancelled")
                sink.write("out", self.line)
                await asyncio.sleep(1)
        except asyncio.CancelledError:
            self.kills.append(work.run.attempt)
            raise
        return self.outcome

    async def run_once(self, run_on="host=a0", **fields):
        """Add a job, and start a run of it."""
        self.job = await add_job(self.store, cursor=None, run_on=run_on, **fields)
        self.key = (await self.store.enqueue(new_run(self.job), NOW)).key
        await asyncio.sleep(1)

    async def after(self, seconds):
        """Return the run after a while."""
        await asyncio.sleep(seconds)
        return await self.store.get_run(self.key)

    async def add_alert(self):
        """Add an alert, and the loop that checks the health of jobs."""
        action = NotifyAction(to=("a@example.com",))
        self._alert = await add_job(self.store, "ops", cursor=None, action=action)
        self.watch = asyncio.create_task(alerts.watch(self.services, lambda: True, None))

    async def messages(self):
        """Return the messages of the alert, the oldest first."""
        found = []
        for run in reversed(await self.store.list_runs(RunFilter(job_id=self._alert.id), 99)):
            action = self._alert.definition.action
            work = Mock(run=run, work_id=run.id, project_name="p", action=action)
            found.append(await AlertReader(self.store, work).message(self.services.clock.now_us()))
        return [it for it in found if it is not None]

    async def output(self):
        """Return the stored output of the first attempt."""
        return b"".join(it.data for it in await self.store.read_output(self.key, 1, 0, 10**8))


def story(test):
    """Return a test that runs a coroutine with a new ``Story``, and its further parameters."""

    def run(**parameters):
        loop = VirtualLoop(1)

        async def tell():
            it = Story(loop)
            await it.begin()
            try:
                await test(it, **parameters)
            finally:
                if it.watch is not None:
                    it.watch.cancel()
                it.fleet.end_all()
                await it.cluster.reap()
            assert it.cluster.history.stopped == []

        try:
            loop.run_until_complete(tell())
        finally:
            loop.close()

    run.__signature__ = inspect.Signature([*inspect.signature(test).parameters.values()][1:])
    return run
