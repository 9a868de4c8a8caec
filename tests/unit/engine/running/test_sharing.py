"""No project can keep the jobs of another one from starting on time."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from everbell.domain.job import Definition, HttpAction
from everbell.engine.running.inflight import InFlight
from everbell.shapes.job import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.projects import projects
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, WORK, on_small_cluster

CALL = HttpAction(url="http://x/")


async def two_projects(small):
    for name in ("greedy", "quiet"):
        await projects.create(small.services, LOCAL, name)


async def add(small, name, project="greedy", action=WORK, **given):
    definition = Definition(name=name, action=action, **given)
    [job] = await jobs.create(
        small.services, LOCAL, [Draft(definition=definition, project=project)]
    )
    return job


def late_s(rows):
    return max((row.started_us - row.key.slot_us) / 1e6 for row in rows if row.started_us)


@pytest.mark.parametrize("flood", ["by hand", "planned"])
@on_small_cluster(workers=10)
async def test_endless_commands_of_one_project_delay_no_other_project(small, flood):
    await two_projects(small)
    beat = await add(small, "beat", "quiet", schedule="@every 1s")
    await passes(2)
    for number in range(30):
        small.script[f"long{number}", "work"] = [(10_000, DONE)]
        schedule = "@every 1s" if flood == "planned" else None
        job = await add(small, f"long{number}", schedule=schedule)
        if flood == "by hand":
            await small.start(job)
    await passes(20.5)
    rows = await small.rows(beat)
    assert len(rows) >= 21
    assert {row.reason for row in rows} == {""}
    assert late_s(rows) < 0.1
    assert small.at_work == 9


@on_small_cluster(workers=2, callbacks=100)
async def test_slow_callbacks_delay_neither_commands_nor_other_callbacks(small):
    await two_projects(small)
    beats = [
        await add(small, "command", schedule="@every 1s"),
        await add(small, "call", "quiet", CALL, schedule="@every 1s"),
    ]
    await passes(1)
    for number in range(100):
        small.script[f"slow{number}", "check"] = [(10_000, DONE)]
        await small.start(await add(small, f"slow{number}", action=CALL))
    await passes(10.5)
    assert small.at_work == 90
    for beat in beats:
        rows = await small.rows(beat)
        assert len(rows) >= 10
        assert {row.reason for row in rows} == {""}
        assert late_s(rows) < 0.1


@on_small_cluster(workers=3)
async def test_what_finds_no_worker_says_so_and_starts_on_a_node_that_has_one(small):
    await two_projects(small)
    small.script["long", "work"] = [(6, DONE)]
    long = await add(small, "long", overlap="allow")
    beat = await add(small, "beat", schedule="@every 1s")
    for _ in range(3):
        await small.start(long)
    await passes(4.5)
    rows = await small.rows(beat)
    waiting = next(row for row in rows if row.state == "queued")
    assert waiting.reason == "worker"
    explanation = await why(small.services, beat, waiting.key.slot_us)
    assert "waiting for a free worker" in explanation.verdict.text
    skipped = [row for row in rows if row.key.slot_us > waiting.key.slot_us]
    assert {(row.state, row.reason) for row in skipped} == {("skipped", "backlog")}
    explanation = await why(small.services, beat, skipped[0].key.slot_us)
    assert "previous run had not started yet" in explanation.verdict.text
    small.boot(1)
    await passes(0.5)
    assert (await small.store.get_run(waiting.key)).state == "succeeded"


@on_small_cluster(project_runs=2)
async def test_a_limit_on_the_runs_of_a_project_is_enforced_and_explained(small):
    await two_projects(small)
    small.script["long", "work"] = [(5, DONE)]
    long = await add(small, "long", overlap="allow", schedule="@every 1s")
    await passes(4.5)
    assert small.most_at_work == 2
    queued = [row for row in await small.rows(long) if row.state == "queued"]
    assert {row.reason for row in queued} == {"project_limit"}
    explanation = await why(small.services, long, queued[0].key.slot_us)
    assert "waiting for another run of the project to end" in explanation.verdict.text
    assert "a node runs at most 2 runs of one project at the same time" in explanation.facts


@on_small_cluster()
async def test_very_many_due_jobs_of_one_project_hold_up_no_other_project(small):
    await two_projects(small)
    beat = await add(small, "beat", "quiet", schedule="@every 1s")
    await passes(0.1)
    # The node can decide about a hundred slots a second.
    small.cluster.lives[0].engine.run_loop._batch_size = 10
    small.cluster.faults.latency_s = 0.1
    drafts = [
        Draft(
            definition=Definition(name=f"f{number}", action=WORK, schedule="@every 1s"),
            project="greedy",
        )
        for number in range(900)
    ]
    await jobs.create(small.services, LOCAL, drafts)
    await passes(10)
    rows = await small.rows(beat)
    assert len(rows) >= 9
    assert {row.state for row in rows} <= {"succeeded", "claimed"}
    assert late_s(rows) < 0.7  # one pass with this slow database; all jobs take 9 s


@on_small_cluster(callbacks=1000)
async def test_a_burst_of_callbacks_starts_in_small_groups_so_that_connections_are_reused(
    small, monkeypatch
):
    starts, begin = Counter(), InFlight.begin

    def counted(*given):
        starts[asyncio.get_running_loop().steps] += 1
        return begin(*given)

    monkeypatch.setattr(InFlight, "begin", counted)

    await two_projects(small)
    for number in range(120):
        await add(small, f"call{number}", action=CALL, schedule="30 * * * * *")
    await passes(59)

    assert list(starts.values()) == [8] * 12 + [9, 9, 6]
