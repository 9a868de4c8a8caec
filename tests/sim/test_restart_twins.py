"""Restarts of a node change neither which calls are made, nor how runs are explained.

One random scenario is played twice in virtual time: on a node that stays up, and on a node that is
often stopped, killed or drained. A restart happens only while no action is running or about to
start, and takes no time. So both plays must look the same after each step of ten seconds:

    second 0   one of the six jobs is due, so each job has a slot every minute
    second 2   sometimes, a manual run is requested
    second 8   in the second play, the node may restart
    second 9   the test takes a snapshot
"""

import random
import re
from collections import defaultdict
from typing import NamedTuple

import pytest

from everbell.domain.jobs.policies import Retry
from everbell.domain.run import Outcome
from everbell.domain.runs.states import UNFINISHED
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import US
from everbell.ports.store import RunFilter
from everbell.usecases.cluster import nodes
from everbell.usecases.context import LOCAL
from everbell.usecases.health import status
from everbell.usecases.ledger import explain_run
from everbell.usecases.projects import limits
from everbell.usecases.runs import run_views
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
RETRY_LATER = Outcome(state="failed", code=429, error="HTTP 429", retry_after_s=130.9)
RESULTS = (DONE, DONE, FAILED, FAILED, RETRY_LATER)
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


class JobSnapshot(NamedTuple):
    """What a user reads about one job."""

    listed_runs: list[ListedRun]
    causes: list[str]
    blocked: str
    wait: Wait | None


class Snapshot(NamedTuple):
    """The calls so far and the jobs, both by job name, and the waiting runs in `status`."""

    calls: dict[str, list[Call]]
    jobs: dict[str, JobSnapshot]
    waiting_count: int


def second_of(run):
    return (run.key.slot_us - BASE_US) // US


def without_last_digit(text):
    """Return a text without the last digit of its times: a claim from the queue takes a moment."""
    return re.sub(r"(\d\d:\d\d:\d)\d", r"\1x", str(text))


async def job_snapshot(small, job):
    runs = await small.rows(job)
    listed_runs = [
        ListedRun(second_of(run), run.attempt, without_last_digit(run_views.run(run, job).why))
        for run in runs
    ]
    causes = [
        without_last_digit(await explain_run.why_run(small.services, run, job))
        for run in runs
        if run.state in UNFINISHED
    ]
    answer = await explain_run.why(small.services, job)
    return JobSnapshot(listed_runs, causes, without_last_digit(answer.blocked), answer.wait)


async def snapshot(small, jobs):
    calls = defaultdict(list)
    for work in small.given:
        calls[work.job_name].append(Call(second_of(work.run), work.run.attempt))
    overview = await status.status(small.services, LOCAL)
    by_name = {job.name: await job_snapshot(small, job) for job in jobs}
    return Snapshot(dict(calls), by_name, overview.totals["waiting"])


async def add_jobs(small, chance, max_running):
    """Add one job with each overlap policy, and two more that share a limit. Results are random."""
    await limits.put(small.services, LOCAL, "db", max_running)
    policies_under_limit = [chance.choice(POLICIES) for _ in range(2)]
    jobs = []
    for number, overlap in enumerate((*POLICIES, *policies_under_limit)):
        name = f"{overlap} {number}"
        small.script[name, "work"] = [(WORK_S, chance.choice(RESULTS)) for _ in range(STEPS)]
        job = await small.job(
            name,
            schedule=f"{number * STEP_S} * * * * *",
            overlap=overlap,
            max_running=1 if overlap == "allow" else max_running,
            limits=("db",) if number >= len(POLICIES) else (),
            retry=RETRY,
        )
        jobs.append(job)
    return jobs


async def pending_retries(small):
    unfinished = await small.store.list_runs(RunFilter(states=UNFINISHED), 1000)
    return [run for run in unfinished if run.attempt > 1]


async def is_quiet(small):
    """Return whether no action is running, and no retry is due within `QUIET_S`."""
    now_us = small.clock.now_us()
    retries = await pending_retries(small)
    is_retry_near = any(abs(run.due_us - now_us) < QUIET_S * US for run in retries)
    return not small.at_work and not is_retry_near


async def stop_and_boot(small):
    await small.cluster.stop(small.cluster.lives[0], 1)
    small.boot()


async def kill_and_boot(small):
    small.cluster.crash(small.cluster.lives[0], "killed")
    small.boot()


async def drain_and_resume(small):
    [node] = [node for node in await small.store.list_nodes() if node.state == "up"]
    await nodes.drain(small.services, LOCAL, node.id)
    await passes(0.5)
    await nodes.resume(small.services, LOCAL, node.id)


async def advance_to(small, *, step, second):
    elapsed_s = (small.clock.now_us() - BASE_US) / US
    await passes(step * STEP_S + second - elapsed_s)


@on_small_cluster()
async def play(small, seed, with_restarts):
    """Return a snapshot of each step, and the number of restarts while a retry was pending."""
    small.cluster.shared.sees_deaths = True  # as on SQLite and PostgreSQL
    # Restarts have their own generator, so that both plays draw the same scenario.
    scenario_chance, restart_chance = random.Random(seed), random.Random(seed)
    jobs = await add_jobs(small, scenario_chance, max_running=1 + seed % 2)
    snapshots, restarts_beside_retries = [], 0

    for step in range(1, STEPS):
        if scenario_chance.random() < 0.1:
            await advance_to(small, step=step, second=2)
            await small.start(scenario_chance.choice(jobs))

        await advance_to(small, step=step, second=8)
        if with_restarts and await is_quiet(small):
            restart = restart_chance.choice((stop_and_boot, kill_and_boot, drain_and_resume, None))
            if restart:
                restarts_beside_retries += bool(await pending_retries(small))
                await restart(small)

        await advance_to(small, step=step, second=9)
        snapshots.append(await snapshot(small, jobs))
    return snapshots, restarts_beside_retries


def assert_same_explanations(seen, expected, changed):
    assert seen.listed_runs == expected.listed_runs, f"{changed} the list of runs"
    assert seen.causes == expected.causes, f"{changed} what an unfinished run waits for"
    assert seen.blocked == expected.blocked, f"{changed} what `why` says blocks the job"
    assert seen.wait == expected.wait, f"{changed} the cause of waiting in `why`"


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("seed", SEEDS)
def test_restarts_change_neither_the_calls_nor_the_explanations(seed):
    calm, _ = play(seed=seed, with_restarts=False)
    restarted, restarts_beside_retries = play(seed=seed, with_restarts=True)

    # The scenario is hard enough: it has retries, and many restarts happen while one is pending.
    calm_calls, restarted_calls = calm[-1].calls, restarted[-1].calls
    retries = [call for calls in calm_calls.values() for call in calls if call.attempt > 1]
    assert retries != []
    assert restarts_beside_retries > STEPS // 3

    # In the end, each job has made the same attempts for the same slots, in the same order.
    assert restarted_calls == calm_calls, "restarts lost, added or reordered a call"

    # At each step, the same calls have been made, and a user reads the same about them.
    for step, (expected, seen) in enumerate(zip(calm, restarted, strict=True), start=1):
        by_step = f"by step {step}, restarts changed"
        assert seen.calls == expected.calls, f"{by_step} the time of a call"
        assert seen.waiting_count == expected.waiting_count, f"{by_step} how many runs wait"
        for name, expected_job in expected.jobs.items():
            assert_same_explanations(seen.jobs[name], expected_job, f"`{name}`: {by_step}")
        assert seen == expected, f"{by_step} another part of the snapshot"
