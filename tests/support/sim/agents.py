"""Simulated agents, and a network that loses, repeats and delays their messages."""

import asyncio
import contextvars
import random
from collections.abc import Callable, Coroutine
from typing import Any

import msgspec

from everbell.domain.agents.agents import PROTOCOL, Agent
from everbell.domain.cluster.formats import FORMAT
from everbell.domain.errors import ConflictError, StoreError, StoreUnavailable
from everbell.domain.run import Run
from everbell.domain.times import US
from everbell.engine.agents.attempt import Workplace
from everbell.engine.agents.dispatch import Dispatcher
from everbell.engine.agents.loop import AgentEngine, Installation
from everbell.ports.agents import MAX_WAIT_S, Orders, Refused, Sync
from everbell.remote.agent_link import TIMEOUT_S
from everbell.testing.virtual import OWNER, SimClock, SimEntropy
from support.sim.cluster import Cluster
from support.sim.history import Fault
from support.sim.world import SimExecutor, SimSink

FAULTS = ("lost", "repeated", "late", "agent crash", "agent pause", "agent cut", "agent stop")
FAULTS += ("small requests", "agent proxy")
SHARED_LABEL = "role=x"


def _sent(message: Any) -> Any:
    return msgspec.json.decode(msgspec.json.encode(message), type=type(message))


class SimLink:
    """Implements ServerLink: each request goes to any node, as through a load balancer."""

    def __init__(self, fleet: Fleet, agent: Agent, seed: str) -> None:
        self._fleet = fleet
        self._agent = agent
        self._chance = random.Random(seed)
        self.is_cut = False
        self.refuses: Callable[[bytes], bool] = fleet.refuses

    async def sync(self, message: Sync) -> Orders:
        """See ServerLink."""
        if self.refuses(b"".join(chunk.data for run in message.runs for chunk in run.output)):
            raise Refused("simulated: 413")
        call = lambda node: node.sync(self._agent, _sent(message))
        if self._happens("repeated"):
            self._fleet.carry(self._deliver(call, self._chance.choice([0.0, 0.3, 3.0, 40.0])))
        return _sent(await self._request(call, TIMEOUT_S))

    async def wait(self) -> bool:
        """See ServerLink."""
        return await self._request(lambda node: node.wait(self._agent), MAX_WAIT_S + TIMEOUT_S)

    def _has_no_way(self) -> bool:
        return self.is_cut or bool(self._fleet.proxy_outages)

    def _happens(self, fault: str) -> bool:
        return fault in self._fleet.faults and self._chance.random() < 0.04

    def _delay_s(self) -> float:
        most_s = self._chance.choice([2.0, 8.0, 30.0]) if self._happens("late") else 0.03
        return self._chance.random() * most_s

    async def _request(self, call: Callable[[Dispatcher], Any], limit_s: float) -> Any:
        answer: Any = None
        if not self._happens("lost"):
            # The request continues when the agent gives up, or dies.
            delivery = self._fleet.carry(self._deliver(call, self._delay_s()))
            done, _ = await asyncio.wait([delivery], timeout=limit_s)
            answer = delivery.result() if done else None
        if isinstance(answer, ConflictError):
            raise answer
        if answer is None or isinstance(answer, StoreError) or self._happens("lost"):
            raise StoreUnavailable("simulated: no reply")
        return answer

    async def _deliver(self, call: Callable[[Dispatcher], Any], delay_s: float) -> Any:
        await asyncio.sleep(delay_s)
        cluster = self._fleet.cluster
        lives = [life for _, life in sorted(cluster.lives.items()) if life.engine._is_running]
        if self._has_no_way() or not lives:
            return None
        life = self._chance.choice(lives)

        async def handle() -> Any:
            try:
                answer = await call(life.engine.dispatcher)
            except (StoreError, ConflictError) as error:
                return error
            except Exception as error:
                cluster.history.stopped.append(f"{life.name} answering an agent: {error!r}")
                return None
            life.clock.highest_us()  # only this node's time counts for the runs in the answer
            return answer

        handling = cluster.loop.create_task(handle(), context=life.context.copy())
        done, _ = await asyncio.wait([handling], timeout=60)
        await asyncio.sleep(self._delay_s())
        return handling.result() if done and not self._has_no_way() else None


class AgentLife:
    """One process of an agent. Its wall clock is never read. ``fields``: of its syncs."""

    def __init__(
        self, fleet: Fleet, agent: Agent, kill_grace_s: float = 5.0, **fields: Any
    ) -> None:
        cluster = fleet.cluster
        self.name = f"{agent.name}.{fleet.next_start()}"
        self.crashed = False
        self.paused = False
        self.stop = asyncio.Event()
        self.link = SimLink(fleet, agent, f"{cluster.seed}/{self.name}/link")
        clock = SimClock(cluster.base_us)
        clock.jump = cluster.jump
        clock.peak = cluster.peak
        self.executor = SimExecutor(self.name, clock, cluster.history, cluster.seed)
        workplace = Workplace(
            clock,
            SimEntropy(f"{cluster.seed}/{self.name}"),
            {"command": self.executor},
            SimSink,
            kill_grace_s,
        )
        own = Sync(
            protocol=PROTOCOL,
            instance="0" * 8,
            start=0,
            version="0",
            workers=fleet.workers,
            format=FORMAT,
        )
        own = msgspec.structs.replace(own, **fields)
        self.engine = AgentEngine(self.link, workplace, Installation(lambda: own, fleet.next_start))
        context = contextvars.copy_context()
        context.run(OWNER.set, self)
        self.context = context
        self.task = cluster.loop.create_task(self._live(fleet), context=context)

    async def _live(self, fleet: Fleet) -> None:
        try:
            await self.engine.run(self.stop, fleet.chance.choice([0.0, 1.0, 30.0]))
        except Exception as error:
            fleet.cluster.history.stopped.append(f"{self.name}: {error!r}")


class Fleet:
    """The agents of a cluster, and their faults."""

    def __init__(self, cluster: Cluster, count: int, workers: int, faults: set[str]) -> None:
        self.cluster = cluster
        self.workers = workers
        self.faults = faults & set(FAULTS)
        self.chance = random.Random(f"{cluster.seed}/agents")
        self.agents = [
            Agent(id=number + 1, name=f"a{number}", given_labels=(SHARED_LABEL,))
            for number in range(count)
        ]
        self.lives: dict[Agent, AgentLife] = {}
        self._busy: set[Agent] = set()
        self._starts = 0
        self.proxy_outages = 0

    @property
    def labels(self) -> list[str]:
        """The labels that jobs can be bound to."""
        return [label for agent in self.agents for label in agent.labels]

    def refuses(self, output: bytes) -> bool:
        """Return whether the proxy refuses a sync with this output."""
        return "small requests" in self.faults and len(output) > 1500

    def next_start(self) -> int:
        """Return the number of a new session."""
        self._starts += 1
        return self._starts

    def carry(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run something in the network, which belongs to no process."""
        return self.cluster.loop.create_task(work, context=contextvars.Context())

    def boot_all(self) -> None:
        """Start the agents."""
        for agent in self.agents:
            self.lives[agent] = AgentLife(self, agent)

    async def disturb(self) -> None:
        """Give one agent, or the proxy, a fault for a while, shorter or longer than its lease."""
        kinds = sorted(fault for fault in self.faults if fault.startswith("agent "))
        agent = self.chance.choice(self.agents)
        if not kinds or agent in self._busy:
            return
        self._busy.add(agent)
        life = self.lives[agent]
        kind = self.chance.choice(kinds)
        for affected in self.lives.values() if kind == "agent proxy" else [life]:
            self._log(affected, kind)
        self.proxy_outages += kind == "agent proxy"
        if kind == "agent stop":
            self.cluster.loop.call_soon(life.stop.set, context=life.context)
            if not (await asyncio.wait([life.task], timeout=120))[0]:
                self.cluster.history.stuck.append(f"{life.name} did not stop")
        life.paused = kind == "agent pause"
        life.link.is_cut = kind == "agent cut"
        if kind in {"agent stop", "agent crash"}:
            self._end(life)
        await asyncio.sleep(self.chance.choice([0.1, 3, 12, 40, 90]))
        life.paused = False
        life.link.is_cut = False
        self.proxy_outages -= kind == "agent proxy"
        self.cluster.loop.resume(life)
        if life.crashed:
            self.lives[agent] = AgentLife(self, agent)
        self._busy.discard(agent)

    def _end(self, life: AgentLife) -> None:
        life.crashed = True
        life.executor.silent = True

    def end_all(self) -> None:
        """Kill all agents."""
        for life in self.lives.values():
            self._end(life)

    def _log(self, life: AgentLife, kind: str) -> None:
        at_us = round(self.cluster.loop.time() * US)
        self.cluster.history.events.append(Fault(at_us=at_us, node=life.name, kind=kind))


async def incomplete_output(store: Any, runs: list[Run]) -> list[str]:
    """Return the runs that ended on an agent, but whose output isn't stored exactly once."""
    found = []
    for run in runs:
        if run.node.startswith("a") and run.state in {"succeeded", "failed"}:
            chunks = await store.read_output(run.key, run.attempt, 0, 1 << 20)
            if (size := sum(len(chunk.data) for chunk in chunks)) != run.output_bytes:
                found.append(f"{run.id} has {size} of {run.output_bytes} bytes of output")
    return found
