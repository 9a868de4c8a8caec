"""Whole nodes on virtual time: a hold can't stop another machine, so its pings count."""

from __future__ import annotations

import random
from itertools import pairwise, takewhile
from typing import get_args, get_type_hints

import pytest

from everbell.domain.job import US, Definition, Needs, Then
from everbell.domain.records import ReleaseChoice
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from support.effort import EFFORT
from support.engine_bench import passes
from support.external_jobs import SLOT_S, equip, make, ping
from support.small_cluster import on_small_cluster

CHOICES = get_args(ReleaseChoice)
STATE_BY_REPORT = {
    (): "skipped",
    ("start",): "skipped",
    ("success",): "succeeded",
    ("fail",): "failed",
    ("start", "success"): "succeeded",
    ("start", "log", "fail"): "failed",
}


async def wait_until(small, at_us):
    await passes((at_us - small.clock.now_us()) / US)


@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("overlap", get_args(get_type_hints(Definition)["overlap"]))
@pytest.mark.parametrize("choice", CHOICES)
@on_small_cluster()
async def test_each_held_slot_gets_its_own_result_at_the_release(small, choice, overlap, seed):
    chance = random.Random(f"{seed} {choice} {overlap}")
    cleanup = await small.job("cleanup")
    job = await make(small, overlap=overlap, then=(Then(job="cleanup", on="failure"),))
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    # Over ten silent slots would share a row, which must not swallow the reported ones.
    reports = [*STATE_BY_REPORT, *[()] * 11]
    chance.shuffle(reports)
    slots_us = [job.next_slot_us + index * SLOT_S * US for index in range(len(reports))]
    for slot_us, report in zip(slots_us, reports, strict=True):
        await wait_until(small, slot_us + chance.choice([-3, 1]) * US)
        for kind in report:
            await ping(small, job, kind, text=f"{kind} {slot_us};".encode())
            await passes(2)
    await wait_until(small, slots_us[-1] + 22 * US)
    assert await small.rows(job) == await small.rows(cleanup) == []

    await holds.release(small.services, LOCAL, hold.id, choice)
    await passes(7)

    rows = await small.rows(job)
    states = [row.state for row in rows for _ in range(row.count)]
    assert states == [STATE_BY_REPORT[report] for report in reports]
    row_by_slot = {row.key.slot_us: row for row in rows}
    for slot_us, report in zip(slots_us, reports, strict=True):
        if report:
            sent = "".join(f"{kind} {slot_us};" for kind in report)
            assert await small.output(row_by_slot[slot_us]) == sent
    assert len(await small.rows(cleanup)) == states.count("failed")
    results = [row for row in rows if row.state != "skipped"]
    assert all(first.finished_us <= second.finished_us for first, second in pairwise(results))
    assert all(row.finished_us - row.started_us < 5 * US for row in results)
    last_failures = takewhile(lambda row: row.state == "failed", reversed(results))
    assert (await small.store.get_job(job.id)).failures == len(list(last_failures))


@on_small_cluster()
async def test_a_rerun_during_the_hold_ends_the_failure_before_it(small):
    job = await make(small, schedule="30 0 8 * * *")
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    for kind in ("fail", "success"):
        await passes(31)
        await ping(small, job, kind)
    await passes(0.5)

    await holds.release(small.services, LOCAL, hold.id, "skip")

    assert [row.state for row in await small.ended(job, 2)] == ["failed", "succeeded"]
    assert (await small.store.get_job(job.id)).failures == 0


@pytest.mark.parametrize("choice", CHOICES)
@pytest.mark.parametrize(
    ("during", "after", "is_met"),
    [
        ("success", None, True),
        ("start", "success", True),
        (None, "success", True),
        ("start", None, False),
        (None, None, False),
    ],
)
@on_small_cluster()
async def test_a_need_is_met_by_an_end_on_either_side_of_the_release(
    small, choice, during, after, is_met
):
    job = await make(small, schedule="30 0 8 * * *")
    report = await small.job("report", schedule="31 0 8 * * *", needs=Needs(jobs=("backup",)))
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(32)
    if during:
        await ping(small, job, during)

    await holds.release(small.services, LOCAL, hold.id, choice)
    await passes(8)
    if after:
        await ping(small, job, after)
    await passes(20)

    [run] = await small.rows(report)
    assert run.state == ("succeeded" if is_met else "queued")
    has_timed_out = "timed_out" in {row.state for row in await small.rows(job)}
    assert has_timed_out == (during == "start" and not after)


@on_small_cluster()
async def test_an_unplanned_start_that_times_out_during_a_hold_is_skipped(small):
    job = await make(small, schedule=None)
    hold = await holds.add(small.services, LOCAL, "all")
    await passes(1)
    await ping(small, job, "start")
    await passes(60)

    await holds.release(small.services, LOCAL, hold.id, "skip")

    [run] = await small.ended(job)
    assert (run.state, run.reason) == ("skipped", "held")


@on_small_cluster()
async def test_a_failure_that_is_reported_while_no_node_plans_is_not_missed(small):
    job = await make(small)
    small.cluster.crash(small.cluster.lives[0], "test")
    await passes(SLOT_S + 1)
    await ping(small, job, "fail")
    await passes(2 * SLOT_S)
    await ping(small, job, "success")

    equip(small.boot())

    rows = await small.ended(job, 3, seconds=20)
    assert [row.state for row in rows] == ["failed", "missed", "succeeded"]
