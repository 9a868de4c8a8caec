"""Whole nodes on virtual time: a hold can't stop another machine, so its pings count."""

from __future__ import annotations

import random
from itertools import pairwise, permutations, takewhile
from typing import get_args, get_type_hints

import pytest

from everbell.domain.job import US, Definition, Needs, Then
from everbell.domain.records import ReleaseChoice
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger import hold_warnings
from everbell.usecases.ledger.release_warnings import release_warnings
from everbell.usecases.runs import runs
from support.effort import EFFORT
from support.engine_bench import passes
from support.external_jobs import SLOT_S, equip, make, ping
from support.small_cluster import on_small_cluster

CHOICES = get_args(ReleaseChoice)
OVERLAPS = get_args(get_type_hints(Definition)["overlap"])
DAILY = "30 0 8 * * *"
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
@pytest.mark.parametrize("overlap", OVERLAPS)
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
    job = await make(small, schedule=DAILY)
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    for kind in ("fail", "success"):
        await passes(31)
        await ping(small, job, kind)
    await passes(0.5)

    await holds.release(small.services, LOCAL, hold.id, "skip")

    assert [row.state for row in await small.ended(job, 2)] == ["failed", "succeeded"]
    assert (await small.store.get_job(job.id)).failures == 0


@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("choice", CHOICES)
@pytest.mark.parametrize("report", STATE_BY_REPORT, ids="+".join)
@pytest.mark.parametrize(
    "order", list(permutations(("deadline", "release", "report"))), ids="-".join
)
@on_small_cluster()
async def test_a_slot_takes_reports_until_both_its_deadline_and_its_hold_have_passed(
    small, order, report, choice, seed
):
    chance = random.Random(f"{seed} {order} {report} {choice}")
    after_s = dict(zip(order, (4, 8, 12), strict=True))
    overlap = chance.choice(OVERLAPS)
    job = await make(
        small, schedule=DAILY, grace_s=after_s["deadline"], timeout_s=10, overlap=overlap
    )
    needing = await small.job("report", schedule=DAILY, needs=Needs(jobs=("backup",)))
    hold = await holds.add(small.services, LOCAL, "job", job.id)

    for event in order:
        await wait_until(small, job.next_slot_us + after_s[event] * US)
        if event == "release":
            await holds.release(small.services, LOCAL, hold.id, choice)
        elif event == "report":
            for kind in report:
                await ping(small, job, kind)
                await passes(0.1)
    await passes(13)

    slot, *separate_runs = await small.rows(job)
    is_too_late = order[-1] == "report"
    if report and not is_too_late:
        assert slot.state == ("timed_out" if report == ("start",) else STATE_BY_REPORT[report])
    elif after_s["deadline"] > after_s["release"]:
        assert slot.state == "failed"
        assert slot.error.startswith(f"no ping arrived within {after_s['deadline']}s; if the nodes")
    else:
        assert (slot.state, slot.reason) == ("skipped", "held")
    assert bool(separate_runs) == (bool(report) and is_too_late)
    [needing_run] = await small.rows(needing)
    assert (needing_run.state == "succeeded") == (slot.state == "succeeded")


@pytest.mark.parametrize("overlap", OVERLAPS)
@pytest.mark.parametrize("choice", CHOICES)
@pytest.mark.parametrize("kind", ["success", "fail"])
@on_small_cluster()
async def test_every_slot_with_a_deadline_after_the_hold_waits(small, kind, choice, overlap):
    job = await make(small, schedule="10,14,18,22 0 8 * * *", grace_s=13, overlap=overlap)
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await wait_until(small, job.next_slot_us + 14 * US)
    assert await release_warnings(small.services, hold, choice) == []

    await holds.release(small.services, LOCAL, hold.id, choice)
    await passes(2)
    await ping(small, job, kind)
    await passes(12)

    states = [row.state for row in await small.rows(job)]
    if kind == "success":
        assert states == ["skipped", "skipped", "skipped", "succeeded"]
    else:
        assert states == ["skipped", "failed", "failed", "failed"]


@pytest.mark.parametrize("overlap", ["allow", "queue"])
@on_small_cluster()
async def test_a_job_that_works_after_a_hold_starts_no_follower_on_failure(small, overlap):
    cleanup = await small.job("cleanup")
    job = await make(small, grace_s=100, overlap=overlap, then=(Then(job="cleanup", on="failure"),))
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await wait_until(small, job.next_slot_us + (SLOT_S + 2) * US)

    await holds.release(small.services, LOCAL, hold.id, "skip")
    for _ in range(4):
        await passes(SLOT_S)
        await ping(small, job)
    await passes(5)

    assert [row.state for row in await small.rows(job)] == ["skipped"] * 2 + ["succeeded"] * 4
    assert await small.rows(cleanup) == []


@pytest.mark.parametrize(("late_s", "slot_index"), [(10, 0), (20, 1)])
@on_small_cluster()
async def test_a_late_report_of_a_frequent_job_counts_for_the_nearest_slot(
    small, late_s, slot_index
):
    job = await make(small, grace_s=5)
    await holds.add(small.services, LOCAL, "job", job.id)
    await wait_until(small, job.next_slot_us + late_s * US)

    key = await ping(small, job)

    assert key.slot_us == job.next_slot_us + slot_index * SLOT_S * US


@pytest.mark.parametrize("has_separate_run", [False, True])
@on_small_cluster()
async def test_a_retry_after_the_release_waits_for_a_ping(small, has_separate_run):
    job = await make(small, schedule=DAILY, grace_s=8)
    needing = await small.job("report", schedule=DAILY, needs=Needs(jobs=("backup",), wait_s=10))
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(42)
    await holds.release(small.services, LOCAL, hold.id, "once")
    [skipped] = await small.ended(job)
    if has_separate_run:
        await ping(small, job, "fail")

    await runs.retry_downstream(small.services, LOCAL, skipped.id)
    await passes(4)
    await ping(small, job)

    assert [row.state for row in await small.ended(needing, 2)] == ["failed", "succeeded"]


@pytest.mark.parametrize("choice", CHOICES)
@pytest.mark.parametrize("end_s", [-5, 5, 10, 15])
@on_small_cluster()
async def test_a_hold_names_the_missing_pings_that_it_will_hide(small, end_s, choice):
    job = await make(small, schedule=DAILY, grace_s=10)
    end = holds.End(job.next_slot_us + end_s * US, choice)
    hold = await holds.add(small.services, LOCAL, "all", end=end)

    text = str(await hold_warnings.of_new_holds(small.services, LOCAL, [hold]))
    await passes(50)

    [run] = await small.rows(job)
    assert ("`backup` (" in text) == (run.state == "skipped")
    assert "--then" not in text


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


@on_small_cluster()
async def test_slots_that_still_await_their_pings_delay_no_reported_result(small):
    job = await make(small, grace_s=3600.0)
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await wait_until(small, job.next_slot_us + (10 * SLOT_S + 1) * US)
    await ping(small, job, "fail")

    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(5)

    assert [run.state for run in await small.rows(job)].count("failed") == 1
