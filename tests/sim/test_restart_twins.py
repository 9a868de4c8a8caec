"""The same random scenario ends the same way with and without restarts, kills and drains.

They happen only while no action is running or about to start, and take no time.
"""

import random
import re
from collections import defaultdict
from typing import NamedTuple

import pytest

from everbell.domain.job import US, Retry
from everbell.domain.run import UNFINISHED, Outcome
from everbell.ports.store import RunFilter
from everbell.usecases import views
from everbell.usecases.cluster import nodes
from everbell.usecases.context import LOCAL
from everbell.usecases.health import status
from everbell.usecases.ledger import explain_run
from everbell.usecases.projects import limits
from support.effort import EFFORT
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

POLICIES = ("skip", "queue", "replace", "allow")
SEEDS = range(2 * EFFORT)
STEP_S = 10
"""Slots come at multiples of this, and requests and retries soon after. So no race decides."""
STEPS = 45
QUIET_S = 2
"""Nothing is due within this time of a restart."""
WORK_S = 0.25
PUT_OFF = Outcome(state="failed", code=429, error="HTTP 429", retry_after_s=130.9)
RESULTS = (DONE, DONE, FAILED, FAILED, PUT_OFF)
RETRY = Retry(max=2, delay_s=70.4, multiplier=1, jitter=0)
"""A retry waits for longer than the minute between two slots. With the fractions, no two retries
are due at the same instant."""


class Call(NamedTuple):
    slot_s: int
    attempt: int


class ListedRun(NamedTuple):
    slot_s: int
    attempt: int
    why: str


class Twin:
    """One job with each overlap policy, and two more that share a limit with one of them."""

    def __init__(self, small, seed, *, with_restarts):
        self.small = small
        small.cluster.shared.sees_deaths = True  # as on SQLite and PostgreSQL
        self.services = small.services
        self.random = random.Random(seed)
        self.max_running = 1 + seed % 2
        self.restarts = random.Random(seed) if with_restarts else None
        self.restarts_beside_retries = 0
        self.jobs = []

    async def add_jobs(self):
        await limits.put(self.services, LOCAL, "db", self.max_running)
        shared = [self.random.choice(POLICIES) for _ in range(2)]
        for number, overlap in enumerate((*POLICIES, *shared)):
            name = f"{overlap} {number}"
            results = [(WORK_S, self.random.choice(RESULTS)) for _ in range(STEPS)]
            self.small.script[name, "work"] = results
            job = await self.small.job(
                name,
                schedule=f"{number * STEP_S} * * * * *",
                overlap=overlap,
                max_running=1 if overlap == "allow" else self.max_running,
                limits=("db",) if number >= len(POLICIES) else (),
                retry=RETRY,
            )
            self.jobs.append(job)

    async def play(self):
        """Return what was seen at the end of each step, after its restart."""
        await self.add_jobs()
        seen = []
        for step in range(1, STEPS):
            if self.random.random() < 0.1:
                await self.advance_to(step * STEP_S + 2)
                await self.small.start(self.random.choice(self.jobs))
            await self.advance_to(step * STEP_S + 8)
            if self.restarts and await self.is_quiet():
                await self.restart()
            await self.advance_to(step * STEP_S + 9)
            seen.append(await self.observe())
        return seen

    async def advance_to(self, seconds):
        await passes(seconds - (self.small.clock.now_us() - BASE_US) / US)

    async def unfinished(self):
        return await self.small.store.list_runs(RunFilter(states=UNFINISHED), 1000)

    async def is_quiet(self):
        now_us = self.small.clock.now_us()
        times_us = [run.due_us for run in await self.unfinished() if run.attempt > 1]
        is_near = any(abs(due_us - now_us) < QUIET_S * US for due_us in times_us)
        return not self.small.at_work and not is_near

    async def restart(self):
        cluster = self.small.cluster
        how = self.restarts.choice(("stop", "kill", "drain", "not at all"))
        if how == "not at all":
            return
        if any(run.attempt > 1 for run in await self.unfinished()):
            self.restarts_beside_retries += 1
        if how == "drain":
            [node] = [node for node in await self.small.store.list_nodes() if node.state == "up"]
            await nodes.drain(self.services, LOCAL, node.id)
            await passes(0.5)
            await nodes.resume(self.services, LOCAL, node.id)
            return
        if how == "stop":
            await cluster.stop(cluster.lives[0], 1)
        else:
            cluster.crash(cluster.lives[0], "killed")
        self.small.boot()

    async def observe(self):
        """Return what the receiver has got, and what a person is told."""
        calls = defaultdict(list)
        for work in self.small.given:
            calls[work.job_name].append(Call(second_of(work.run), work.run.attempt))
        overview = await status.status(self.services, LOCAL)
        seen = {"calls": dict(calls), "waiting": overview.totals["waiting"]}
        for job in self.jobs:
            runs = await self.small.rows(job)
            seen[f"runs of {job.name}"] = [
                ListedRun(second_of(run), run.attempt, in_steps(views.run(run, job).why))
                for run in runs
            ]
            seen[f"causes of {job.name}"] = [
                in_steps(await explain_run.why_run(self.services, run, job))
                for run in runs
                if run.state in UNFINISHED
            ]
            answer = await explain_run.why(self.services, job)
            seen[f"why {job.name}"] = in_steps(answer.blocked)
            seen[f"wait of {job.name}"] = answer.wait
        return seen


def second_of(run):
    return (run.key.slot_us - BASE_US) // US


def in_steps(text):
    """Return a text without the last digit of its times: a claim from the queue takes a moment."""
    return re.sub(r"(\d\d:\d\d:\d)\d", r"\1x", text)


def played(seed, *, with_restarts):
    @on_small_cluster()
    async def scenario(small):
        twin = Twin(small, seed, with_restarts=with_restarts)
        seen = await twin.play()
        if with_restarts:
            assert twin.restarts_beside_retries > STEPS // 3
        return seen

    return scenario()


@pytest.mark.parametrize("seed", SEEDS)
def test_restarts_change_neither_the_calls_nor_the_explanations(seed):
    calm = played(seed, with_restarts=False)
    restarted = played(seed, with_restarts=True)

    assert any(call.attempt > 1 for calls in calm[-1]["calls"].values() for call in calls)
    assert restarted[-1]["calls"] == calm[-1]["calls"]
    for step, (expected, seen) in enumerate(zip(calm, restarted, strict=True)):
        for subject in expected:
            assert seen[subject] == expected[subject], f"{subject}, in step {step}"
