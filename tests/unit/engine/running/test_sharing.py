"""No project can keep the jobs of another one from starting on time.

Time is virtual. An action ends at once, unless `small.script` gives it (seconds, outcome) under its
job's name and "work" for a command, or "check" for a callback. `small.at_work` counts the running
actions. The project `greedy` makes the load, and a *beat* is a job that is due every second.
"""

import asyncio
from collections import Counter

from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.engine.running.inflight import InFlight
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.projects import projects
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, WORK, on_small_cluster

CALLBACK = HttpAction(url="http://x/")
ENDLESS = (10_000, DONE)


async def add_two_projects(small):
    for name in ("greedy", "quiet"):
        await projects.create(small.services, LOCAL, name)


def draft(name, project="greedy", action=WORK, **fields):
    return Draft(definition=Definition(name=name, action=action, **fields), project=project)


async def add_job(small, name, **fields):
    [job] = await jobs.create(small.services, LOCAL, [draft(name, **fields)])
    return job


def longest_delay_s(runs):
    return max((run.started_us - run.key.slot_us) / 1e6 for run in runs if run.started_us)


async def assert_ran_on_time(small, beat, *, min_runs):
    runs = await small.rows(beat)
    reasons_for_waiting = {run.reason for run in runs}
    assert len(runs) >= min_runs
    assert reasons_for_waiting == {""}
    assert longest_delay_s(runs) < 0.1


@on_small_cluster(workers=10)
async def test_endless_manual_runs_of_one_project_delay_no_other_project(small):
    await add_two_projects(small)
    beat = await add_job(small, "beat", project="quiet", schedule="@every 1s")
    await passes(2)

    for number in range(30):
        small.script[f"long{number}", "work"] = [ENDLESS]
        await small.start(await add_job(small, f"long{number}"))
    await passes(20.5)

    await assert_ran_on_time(small, beat, min_runs=21)
    assert small.at_work == 9  # a project leaves a tenth of the 10 workers to other projects


@on_small_cluster(workers=10)
async def test_endless_scheduled_runs_of_one_project_delay_no_other_project(small):
    await add_two_projects(small)
    beat = await add_job(small, "beat", project="quiet", schedule="@every 1s")
    await passes(2)

    for number in range(30):
        small.script[f"long{number}", "work"] = [ENDLESS]
        await add_job(small, f"long{number}", schedule="@every 1s")
    await passes(20.5)

    await assert_ran_on_time(small, beat, min_runs=21)
    assert small.at_work == 9  # a project leaves a tenth of the 10 workers to other projects


@on_small_cluster(workers=2, callbacks=100)
async def test_slow_callbacks_delay_neither_commands_nor_other_callbacks(small):
    await add_two_projects(small)
    command = await add_job(small, "command", schedule="@every 1s")
    callback = await add_job(small, "call", project="quiet", action=CALLBACK, schedule="@every 1s")
    await passes(1)

    for number in range(100):
        small.script[f"slow{number}", "check"] = [ENDLESS]
        await small.start(await add_job(small, f"slow{number}", action=CALLBACK))
    await passes(10.5)

    assert small.at_work == 90  # a tenth of the 100 connections is reserved for other calls
    await assert_ran_on_time(small, command, min_runs=10)
    await assert_ran_on_time(small, callback, min_runs=10)


async def beat_without_a_worker(small):
    """Fill three workers for 6 s. After 4.5 s, return a beat and its first queued run."""
    await add_two_projects(small)
    small.script["long", "work"] = [(6, DONE)]
    long = await add_job(small, "long", overlap="allow")
    beat = await add_job(small, "beat", schedule="@every 1s")
    for _ in range(3):
        await small.start(long)
    await passes(4.5)
    return beat, next(run for run in await small.rows(beat) if run.state == "queued")


@on_small_cluster(workers=3)
async def test_a_run_that_finds_no_worker_says_so_and_later_slots_are_skipped(small):
    beat, waiting = await beat_without_a_worker(small)

    explanation = await why(small.services, beat, waiting.key.slot_us)
    assert waiting.reason == "worker"
    assert "waiting for a free worker" in explanation.verdict.text

    later_runs = [run for run in await small.rows(beat) if run.key.slot_us > waiting.key.slot_us]
    later_results = {(run.state, run.reason) for run in later_runs}
    explanation = await why(small.services, beat, later_runs[0].key.slot_us)
    assert later_results == {("skipped", "backlog")}
    assert "previous run had not started yet" in explanation.verdict.text


@on_small_cluster(workers=3)
async def test_a_run_that_finds_no_worker_starts_on_a_second_node(small):
    _, waiting = await beat_without_a_worker(small)

    small.boot(1)
    await passes(0.5)

    run = await small.store.get_run(waiting.key)
    assert run.state == "succeeded"


@on_small_cluster(project_runs=2)
async def test_a_limit_on_the_runs_of_a_project_is_enforced_and_explained(small):
    await add_two_projects(small)
    small.script["long", "work"] = [(5, DONE)]
    long = await add_job(small, "long", overlap="allow", schedule="@every 1s")

    await passes(4.5)

    queued = [run for run in await small.rows(long) if run.state == "queued"]
    reasons = {run.reason for run in queued}
    assert small.most_at_work == 2
    assert reasons == {"project_limit"}

    explanation = await why(small.services, long, queued[0].key.slot_us)
    assert "waiting for another run of the project to end" in explanation.verdict.text
    assert "a node runs at most 2 runs of one project at the same time" in explanation.facts


@on_small_cluster()
async def test_very_many_due_jobs_of_one_project_hold_up_no_other_project(small):
    await add_two_projects(small)
    beat = await add_job(small, "beat", project="quiet", schedule="@every 1s")
    await passes(0.1)
    # The node can decide about a hundred slots a second.
    small.cluster.lives[0].engine.run_loop._batch_size = 10
    small.cluster.faults.latency_s = 0.1

    drafts = [draft(f"f{number}", schedule="@every 1s") for number in range(900)]
    await jobs.create(small.services, LOCAL, drafts)
    await passes(10)

    runs = await small.rows(beat)
    states = {run.state for run in runs}
    assert len(runs) >= 9
    assert states <= {"succeeded", "claimed"}
    assert longest_delay_s(runs) < 0.7  # one pass with this slow database; all jobs take 9 s


@on_small_cluster(callbacks=1000)
async def test_a_burst_of_callbacks_starts_in_small_groups_so_that_connections_are_reused(
    small, monkeypatch
):
    """A group is the callbacks that start in one iteration of the event loop."""
    starts_by_iteration = Counter()
    begin = InFlight.begin

    def count_and_begin(*arguments):
        starts_by_iteration[asyncio.get_running_loop().steps] += 1
        return begin(*arguments)

    monkeypatch.setattr(InFlight, "begin", count_and_begin)
    await add_two_projects(small)
    for number in range(120):
        await add_job(small, f"call{number}", action=CALLBACK, schedule="30 * * * * *")

    await passes(59)  # all 120 are due once, at second 30

    # The size starts at 8 and grows by 1% per group. Rounded down, it reaches 9 after 12 groups.
    # The last group has the remaining 6 callbacks.
    group_sizes = list(starts_by_iteration.values())
    assert group_sizes == [8] * 12 + [9, 9, 6]
