"""Wakes agents for which runs are waiting. One poll of the database serves all of them.

A *signal* tells a waiting agent that there may be work, so that it syncs. A *bound run* is a queued
run whose job names a label in ``run_on``. The dispatcher calls ``wait`` for each idle agent.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import NamedTuple

from everbell.domain.agents.agents import Agent, may_be_sent
from everbell.engine.base.service import IDLE_S, Service
from everbell.engine.job_cache.catalog import Catalog
from everbell.ports.clock import Clock
from everbell.ports.store import BOUND_MAX, BoundRun, RunStore

POLL_S = 0.2
"""Polling interval while agents wait: other nodes and the command line queue runs too."""


async def runs_for_agents(
    store: RunStore, catalog: Catalog, agents: Collection[Agent], now_us: int
) -> list[BoundRun]:
    """Return the runs that wait for these agents' labels, with their jobs read into the catalog.

    The store lists one page for each label and project. If the agents can take no run of a full
    page, for example because they are too old, this reads on without the jobs of that page.
    """
    labels = {label for agent in agents for label in agent.labels}
    blocked_ids: set[int] = set()
    while True:
        runs = await store.bound_queue(labels, now_us, sorted(blocked_ids))
        distinct_versions = dict.fromkeys((run.key.job_id, run.version) for run in runs)
        await catalog.load(list(distinct_versions))

        pages: dict[tuple[str, int], list[BoundRun]] = defaultdict(list)
        for run in runs:
            pages[run.run_on, run.project_id].append(run)
        blocked_pages = [page for page in pages.values() if _hides_runs(page, agents, catalog)]
        if not blocked_pages:
            return runs
        blocked_ids.update(run.key.job_id for page in blocked_pages for run in page)


def _hides_runs(page: Sequence[BoundRun], agents: Collection[Agent], catalog: Catalog) -> bool:
    """Return whether a page is full, and the agents of its label and project can take nothing."""
    if len(page) < BOUND_MAX:
        return False
    first = page[0]
    own_agents = [
        agent
        for agent in agents
        if first.run_on in agent.labels and agent.project_id in {None, first.project_id}
    ]
    can_take_one = any(is_for(agent, run, catalog) for agent in own_agents for run in page)
    return bool(own_agents) and not can_take_one


def is_for(agent: Agent, waiting: BoundRun, catalog: Catalog) -> bool:
    """Return whether an agent can run one of ``runs_for_agents``."""
    entry = catalog.latest(waiting.key.job_id)
    if entry is None or entry.job.quarantined:
        return False
    return may_be_sent(agent, entry.job)


class _Waiter(NamedTuple):
    """An agent whose request waits for ``answer``: whether there may be work."""

    agent: Agent
    answer: asyncio.Future[bool]


class AgentSignals(Service):
    """Wakes one agent for each waiting run, the one that has waited longest first."""

    name = "agents"

    def __init__(self, clock: Clock, store: RunStore, catalog: Catalog) -> None:
        super().__init__(clock)
        self._store = store
        self._catalog = catalog
        self._waiting: dict[int, _Waiter] = {}  # by agent id
        self._is_idle = True

    async def wait(self, agent: Agent, seconds: float) -> bool:
        """Return whether there may be work. A second wait of an agent ends its first one."""
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[bool] = loop.create_future()
        if earlier := self._waiting.pop(agent.id, None):
            _resolve(earlier.answer, has_work=False)
        waiter = _Waiter(agent, answer)
        self._waiting[agent.id] = waiter
        timer = loop.call_later(seconds, _resolve, answer)
        if self._is_idle:
            self.wake()
        try:
            return await answer
        finally:
            timer.cancel()
            if self._waiting.get(agent.id) is waiter:
                del self._waiting[agent.id]

    def on_queued(self) -> None:
        """Poll now: this node may have queued runs."""
        if self._waiting:
            self.wake()

    async def step(self) -> float:
        """Poll once."""
        self._is_idle = not self._waiting
        if self._is_idle:
            return IDLE_S
        begun_s = self.clock.monotonic()
        agents = [waiter.agent for waiter in self._waiting.values()]
        queued = await runs_for_agents(self._store, self._catalog, agents, self.clock.now_us())
        if queued:
            self._wake_agents(queued)
        # Sleep twice as long as the poll took. However often this service is woken, and however
        # long the queue is, it then takes little of the node's time.
        took_s = self.clock.monotonic() - begun_s
        await self.clock.sleep(min(2 * took_s, POLL_S))
        return POLL_S

    def _wake_agents(self, queued: Sequence[BoundRun]) -> None:
        by_label: dict[str, list[BoundRun]] = defaultdict(list)
        for run in queued:
            by_label[run.run_on].append(run)
        for agent, answer in self._waiting.values():
            if not answer.done() and self._take_run(agent, by_label):
                _resolve(answer, has_work=True)

    def _take_run(self, agent: Agent, by_label: dict[str, list[BoundRun]]) -> bool:
        """Remove one run that an agent can run from these lists; return False if there is none."""
        for label in agent.labels:
            runs = by_label.get(label, [])
            for run in runs:
                serves_project = agent.project_id in {None, run.project_id}
                if serves_project and is_for(agent, run, self._catalog):
                    runs.remove(run)
                    return True
        return False


def _resolve(answer: asyncio.Future[bool], *, has_work: bool = False) -> None:
    if not answer.done():
        answer.set_result(has_work)
