"""Simulates an hour in which some jobs break and are repaired, and checks what people are told.

The checker knows when work was requested, when targets succeeded, and which messages were sent. It
reads no runs of the watched jobs, and shares no code with the rule of health.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from everbell.domain.alerts.alerts import decode_event, scope_of
from everbell.domain.job import US, Definition, Needs, NotifyAction, Retry, Then
from everbell.domain.run import Outcome
from everbell.ports.store import JobFilter, Page
from everbell.shapes.job import Draft
from everbell.usecases import holds
from everbell.usecases.alerts import alerts
from everbell.usecases.cluster import nodes
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.machines import machines
from support.engine_bench import BASE_US
from support.sim.agents import AgentLife, Fleet
from support.sim.history import Violation
from support.small_cluster import DONE, FAILED, Small, story

REPORTED_S, RECOVERED_S = 720, 120
"""The promised times: from overdue work to its alert, and from a success to "works again"."""
BREAK_S, REPAIR_S, END_S = 400, 2000, 2700
FAULTS = ("fails", "hangs", "agent dies", "no machine", "need fails")
ORDINARY = ("fine", "long", "held", "drained")
OVERLAPS = ("skip", "queue", "allow", "replace")
ONE_SPELL = re.compile(r"((missed |missed failure |failure )recovered )*")
"""A job that was stalled may fail too, before it works again."""


@dataclass
class Watched:
    """A job as the outside sees it; times are seconds from the start.

    ``delay_s``: how long its settings let it take until requested work is overdue.
    """

    name: str
    fate: str
    period_s: int
    delay_s: float = 0
    requests: list[float] = field(default_factory=list)
    successes: list[float] = field(default_factory=list)
    messages: list[tuple[float, str]] = field(default_factory=list)
    is_listed: bool = False
    is_listed_at_end: bool = False


def check(job: Watched) -> Iterator[Violation]:
    """Yield what is wrong with the messages about a job, and with the list of failing jobs."""

    def broken(kind: str) -> Violation:
        return Violation(promise="11", kind=kind, detail=f"{job.name} ({job.fate}): {job.messages}")

    if job.is_listed_at_end:
        yield broken("listed after its repair")
    if job.fate in ORDINARY:
        if job.messages or job.is_listed:
            yield broken("false alarm")
        return
    told = [(at_s, on) for at_s, on in job.messages if on not in {"late", "long"}]
    for asked_s in job.requests:
        limit_s = asked_s + job.delay_s + REPORTED_S
        if limit_s < END_S and not any(asked_s <= it <= limit_s + 1 for it in job.successes):
            so_far = [on for at_s, on in told if at_s <= limit_s]
            if not so_far or so_far[-1] == "recovered":
                yield broken("stopped in silence")
                break
    if not job.is_listed:
        yield broken("not listed as failing")
    if not ONE_SPELL.fullmatch("".join(f"{on} " for _, on in told)):
        yield broken("not one alert and one recovery")
    for (before_s, _), (at_s, on) in itertools.pairwise(told):
        first_s = min((it for it in job.successes if it >= before_s - 1), default=END_S)
        if on == "recovered" and not first_s - 1 <= at_s <= first_s + RECOVERED_S:
            yield broken("recovery doesn't follow the next success")


def simulate_health(seed: int, fates: tuple[str, ...] = ()) -> list[Violation]:
    """Simulate one seed. Without ``fates``, it chooses them; every fourth seed has no fault."""
    chance = random.Random(f"{seed}/health")
    fates = fates or tuple(chance.choices(ORDINARY + FAULTS * 2 * bool(seed % 4), k=5))
    watched = story(lambda small: _Hour(small, chance, fates).run(), nodes=chance.choice([1, 2]))
    return [found for job in watched for found in check(job)]


class _Hour:
    """One job for each fate, with an agent of its own if it needs one."""

    def __init__(self, small: Small, chance: random.Random, fates: tuple[str, ...]) -> None:
        self.small, self.chance, self.fates = small, chance, fates
        self.fleet = Fleet(small.cluster, len(fates), 100, set())
        self.watched: dict[str, Watched] = {}
        self.agents: dict[str, Any] = {}
        self.started: dict[str, Any] = {}
        self.followers: dict[str, Watched] = {}
        self.calls: dict[str, int] = defaultdict(int)
        self.is_broken = False
        self.repaired = asyncio.Event()
        self.holds: list[int] = []

    def now_s(self) -> float:
        return (self.small.clock.now_us() - BASE_US) / US

    async def until(self, at_s: float) -> None:
        while (left_s := at_s - self.now_s()) > 0.01:
            await machines.update_copies(self.small.services)
            await asyncio.sleep(min(left_s, 20))

    async def run(self) -> list[Watched]:
        small = self.small
        small.services.checks["notify"] = lambda _: None
        for life in small.cluster.lives.values():
            life.executor.run = self.perform
            life.engine.dependencies.executors["notify"] = life.executor
        action = NotifyAction(to=("ops@example.com",), per_hour=3600)
        draft = Draft(definition=Definition(name="ops", action=action))
        [alert] = await jobs.create(small.services, LOCAL, [draft])
        for number, fate in enumerate(self.fates):
            await self.create(number, fate)
        watching = [
            asyncio.create_task(alerts.watch(small.services, lambda: True, None))
            for _ in small.cluster.lives
        ]
        await self.until(BREAK_S - 5)
        await self.request()
        await self.until(BREAK_S)
        await self.disturb()
        await self.until(REPAIR_S)
        for job in await self.failing():
            job.is_listed = True
        await self.repair()
        await self.until(REPAIR_S + 90)
        await self.request()
        await self.until(END_S)
        for job in await self.failing():
            job.is_listed_at_end = True
        sent = {scope_of(it.key) for it in await small.rows(alert) if it.state == "succeeded"}
        events = [decode_event(value) for _, _, value in await small.store.recall(sent)]
        for event in sorted(events, key=lambda it: it.at_us):
            job = self.watched[event.job.partition("@")[0]]
            job.messages.append((round((event.at_us - BASE_US) / US), event.on))
        for task in watching:
            task.cancel()
        self.fleet.end_all()
        return list(self.watched.values())

    async def create(self, number: int, fate: str) -> None:
        chance, name, agent = self.chance, f"j{number}", self.fleet.agents[number]
        period_s = chance.choice([60, 120, 300])
        given: dict[str, Any] = {
            "overlap": chance.choice(OVERLAPS),
            "delivery": chance.choice(["at_least_once", "at_most_once"]),
        }
        if given["delivery"] == "at_least_once":
            given["retry"] = Retry(max=chance.choice([0, 2]), delay_s=5.0)
        if fate in {"agent dies", "no machine", "drained"} or chance.random() < 0.2:
            self.agents[name] = agent = replace(agent, given_labels=(f"for={name}",))
            is_each = fate == "no machine" or (fate != "agent dies" and chance.random() < 0.3)
            given["run_on"] = f"{'each ' * is_each}for={name}"
            self.boot(agent)
        start = "schedule"
        if fate in {"agent dies", "fails", "fine"} and "each" not in given.get("run_on", ""):
            start = chance.choice(["schedule", "manual", "chain"])
        job = self.watched[name] = Watched(name, fate, period_s)
        # A hanging run is overdue when it is in the way of others, a lost one when its lease ends.
        job.delay_s = {"hangs": 2 * period_s, "agent dies": 90, "need fails": period_s}.get(fate, 0)
        timing = {"schedule": f"@every {period_s}s", "anchor_us": BASE_US}
        if fate == "need fails" or (fate == "fine" and start == "schedule"):
            needed = self.watched[f"{name}-needed"] = Watched(
                f"{name}-needed", "fails" if fate == "need fails" else "fine", period_s
            )
            needed.requests = list(range(period_s, END_S, period_s))
            await self.small.job(needed.name, **timing)
            given["needs"] = Needs(jobs=(needed.name,))
        if start == "schedule":
            job.requests = list(range(period_s, END_S, period_s))
            await self.small.job(name, **given, **timing)
            return
        self.started[name] = await self.small.job(name, **given)
        if start == "chain":
            first = f"{name}-first"
            self.watched[first], self.followers[first] = Watched(first, "fine", period_s), job
            self.started[name] = await self.small.job(first, then=(Then(job=name),))

    def boot(self, agent: Any) -> None:
        life = self.fleet.lives[agent] = AgentLife(self.fleet, agent)
        life.executor.run = self.perform

    async def request(self) -> None:
        """Start the jobs that have no schedule."""
        for job in self.started.values():
            self.watched[job.name].requests.append(self.now_s())
            await self.small.start(job)

    async def disturb(self) -> None:
        services, self.is_broken = self.small.services, True
        for name, job in self.watched.items():
            if job.fate in {"agent dies", "no machine"}:
                self.fleet.lives[self.agents[name]].crashed = True
            if job.fate == "no machine":
                self.boot(replace(self.agents[name], given_labels=()))
            elif job.fate == "drained":
                await nodes.drain(services, LOCAL, self.agents[name].name, "maintenance")
            elif job.fate == "held":
                self.holds.append((await holds.add(services, LOCAL, "job", name)).id)

    async def repair(self) -> None:
        services, self.is_broken = self.small.services, False
        self.repaired.set()
        for name, job in self.watched.items():
            if job.fate == "no machine":
                self.fleet.lives[replace(self.agents[name], given_labels=())].crashed = True
            if job.fate in {"agent dies", "no machine"}:
                self.boot(self.agents[name])
            elif job.fate == "drained":
                await nodes.resume(services, LOCAL, self.agents[name].name)
        for hold_id in self.holds:
            await holds.release(services, LOCAL, hold_id, "skip")

    async def failing(self) -> list[Watched]:
        found, _ = await jobs.list_all(self.small.services, LOCAL, JobFilter(failing=True), Page())
        return [self.watched[job.name.partition("@")[0]] for job in found]

    async def perform(self, work: Any, cancel: asyncio.Event, _sink: Any) -> Outcome:
        """Be the target of every job. Work takes 10 seconds, so that a fault can interrupt it."""
        job = self.watched.get(work.job_name.partition("@")[0])
        if job is None:
            return DONE
        self.calls[job.name] += 1
        lasts_s = 1 if job.name in self.followers else 10
        if job.fate == "long":  # now and then, it is still running at its next slot
            lasts_s = job.period_s * (1.1 if self.calls[job.name] % 3 == 0 else 0.5)
        waits = [asyncio.create_task(cancel.wait())]
        if job.fate == "hangs" and self.is_broken:
            waits.append(asyncio.create_task(self.repaired.wait()))
            lasts_s = END_S
        await asyncio.wait(waits, timeout=lasts_s, return_when=asyncio.FIRST_COMPLETED)
        for task in waits:
            task.cancel()
        if cancel.is_set():
            return Outcome(state="cancelled")
        if job.fate == "fails" and self.is_broken:
            return FAILED
        job.successes.append(self.now_s())
        if follower := self.followers.get(job.name):
            follower.requests.append(self.now_s())
        return DONE
