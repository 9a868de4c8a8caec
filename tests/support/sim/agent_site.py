"""A node and its agents in virtual time."""

import asyncio
from unittest.mock import Mock

from everbell.config.schema import Settings
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.run import Outcome
from everbell.executors.notify.reader import AlertReader
from everbell.ports.store import RunFilter
from everbell.stores.sqlite import SqliteStore
from everbell.testing.virtual import SimClock, SimEntropy, VirtualLoop
from everbell.usecases.alerts import alerts
from everbell.usecases.context import Services
from support.contracts.making import NOW, add_job, new_run
from support.sim.agents import AgentLife, Fleet
from support.sim.cluster import SECRET, Cluster
from support.virtual.scenarios import as_test


class AgentSite:
    """One node and the agent ``a0``, whose commands take ``duration_s``; ``a1`` can be started.

    A command prints ``line`` each second, and ends with ``outcome``. ``starts`` and ``kills`` have
    the numbers of the attempts whose commands were started and stopped.
    """

    def __init__(self, loop):
        self.store = SqliteStore.in_memory()
        self.cluster = Cluster(1, loop, self.store, settings=Settings(), base_us=NOW)
        self.fleet = Fleet(self.cluster, 2, 4, set())
        self.starts = []
        self.kills = []
        self.duration_s = 500
        self.outcome = Outcome(state="succeeded", code=0)
        self.line = b"x"
        self.watch = None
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

    def shut_down_agent(self):
        """Begin a clean shutdown of ``a0``."""
        self.cluster.loop.call_soon(self.agent.stop.set, context=self.agent.context)

    async def runs_of(self, job):
        """Return the stored runs of a job, newest first."""
        return await self.store.list_runs(RunFilter(job_id=job.id), 99)

    def start_other(self, number=1, **fields):
        """Start a process of an agent, and return it."""
        agent = self.fleet.agents[number]
        life = AgentLife(self.fleet, agent, **fields)
        self.fleet.lives[agent] = life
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

    async def run_after(self, seconds):
        """Let time pass, and return the stored run that ``run_once`` has started."""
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
        for run in reversed(await self.runs_of(self._alert)):
            action = self._alert.definition.action
            work = Mock(run=run, work_id=run.id, project_name="p", action=action)
            found.append(await AlertReader(self.store, work).message(self.services.clock))
        return [message for message in found if message is not None]

    async def output(self):
        """Return the stored output of the first attempt."""
        chunks = await self.store.read_output(self.key, 1, 0, 10**8)
        return b"".join(chunk.data for chunk in chunks)


def _run_with_agent(scenario, _arguments):
    loop = VirtualLoop(1)

    async def run():
        site = AgentSite(loop)
        await site.begin()
        try:
            await scenario(site)
        finally:
            if site.watch is not None:
                site.watch.cancel()
            site.fleet.end_all()
            await site.cluster.reap()
            await site.store.close()
        assert site.cluster.history.stopped == []

    try:
        loop.run_until_complete(run())
    finally:
        loop.close()


def with_agent(scenario):
    """Decorate an async test that takes an ``AgentSite``. It fails if a process has given up."""
    return as_test(scenario, _run_with_agent)
