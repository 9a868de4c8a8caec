"""Whole nodes on virtual time: which slot of a needed job counts."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from everbell.core.pipelines.needed import needs_of
from everbell.core.pipelines.repair import repair_after
from everbell.core.pipelines.slots import need_of_job, read_latest_rows
from everbell.domain.job import US, Misfire, Needs
from everbell.usecases import holds
from everbell.usecases.context import LOCAL, MACHINES
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.backfill import BackfillRequest, backfill
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.machines import machines
from everbell.usecases.runs import runs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import BASE_US, DONE, FAILED, on_small_cluster

DAILY = "2 0 8 * * *"
SLOT = BASE_US + 2 * US
DAY_US = 86_400 * US


def needs(*names, wait_s=3600.0):
    return Needs(jobs=names, wait_s=wait_s)


async def fill(small, job, first, last):
    days = BackfillRequest(SLOT - first * DAY_US, SLOT - last * DAY_US)
    await backfill(small.services, LOCAL, job, days)
    await passes(3)


async def states(small, job):
    return [run.state for run in await small.rows(job)]


async def copy_on(small, each, host):
    [definition] = machines.wanted_copies(each, {host: ()}).values()
    await machines._update(small.services, each, replace(definition, run_on=""), None, host)
    return await jobs.find(small.services, LOCAL, definition.name)


@pytest.mark.parametrize("on_each", [False, True])
@on_small_cluster()
async def test_a_backfill_from_before_the_jobs_existed_waits_for_the_slot_of_its_own_day(
    small, on_each
):
    early = {"schedule": "2 0 7 * * *"}
    extract = await small.job("extract", **early, run_on="each" if on_each else "")
    sources = [await copy_on(small, extract, it) for it in "ab"] if on_each else [extract]
    report = await small.job("report", **early, needs=needs("extract"))
    for source in sources:
        await fill(small, source, 5, 4)
    await fill(small, report, 5, 1)
    assert await states(small, report) == ["succeeded", "queued", "queued", "queued"]
    for source in sources:
        assert (await states(small, report))[2] == "queued"
        await fill(small, source, 3, 2)
    assert await states(small, report) == ["succeeded", "queued", "succeeded", "queued"]


@on_small_cluster()
async def test_an_old_backfill_does_not_stand_in_for_a_slot_of_a_new_schedule(small):
    extract = await small.job("extract", schedule="2 0 7 * * *")
    await fill(small, extract, 5, 4)
    edited = replace(extract, definition=replace(extract.definition, schedule=DAILY))
    [rows] = await read_latest_rows(small.store, [(edited, SLOT)])

    need = await need_of_job(small.store, edited, rows, SLOT)

    assert need.state == "no_run"
    assert need.slot_us == SLOT


async def outage(small, policy, seconds=600):
    """``sync`` runs each minute, and ``report`` once while no node is running."""
    sync = await small.job("sync", schedule="0 * * * * *", misfire=Misfire(policy=policy))
    report = await small.job("report", schedule="0 3 8 * * *", needs=needs("sync", wait_s=20))
    small.cluster.crash(small.cluster.lives[0], "test")
    await passes(seconds + 20)
    small.boot()
    await passes(30)
    return sync, report


@pytest.mark.parametrize("seconds", [300, 1200], ids=["single rows", "a range"])
@on_small_cluster()
async def test_the_run_that_replaced_a_missed_slot_counts_for_it(small, seconds):
    small.script["sync", "work"] = [(5, DONE)]
    sync, report = await outage(small, "latest", seconds)
    [run], caught_up = await small.rows(report), (await small.rows(sync))[-1]
    assert run.state == "succeeded"
    assert caught_up.state == "succeeded"
    assert run.started_us >= caught_up.finished_us
    await passes(120)
    assert [it.run for it in await needs_of(small.store, report, run.key)] == [caught_up]


@pytest.mark.parametrize("seconds", [320, 1220])  # single rows, and a range
@pytest.mark.parametrize("policy", ["skip", "latest", "all"])
@pytest.mark.parametrize("choice", ["skip", "once"])
@on_small_cluster()
async def test_only_the_slot_that_a_release_catches_up_counts_for_held_ones(
    small, choice, policy, seconds
):
    small.script["sync", "work"] = [(5, DONE)]
    sync = await small.job("sync", schedule="0 * * * * *", misfire=Misfire(policy=policy))
    report = await small.job("report", schedule="0 3 8 * * *", needs=needs("sync"))
    hold = await holds.add(small.services, LOCAL, "job", sync.id)
    await passes(seconds)
    await holds.release(small.services, LOCAL, hold.id, choice)
    await passes(120)
    [run] = await small.rows(report)
    [need] = await needs_of(small.store, report, run.key)
    if choice == "skip":
        assert need.state == "not_run"
        assert run.started_us is None
    else:
        assert run.state == "succeeded"
        assert need.run.trigger == "catch_up"
        assert run.started_us >= need.run.finished_us


@on_small_cluster()
async def test_a_missed_slot_that_nothing_replaced_must_be_repaired(small):
    _, report = await outage(small, "skip")
    [run] = await small.rows(report)
    assert "`sync` of 2027-01-15T08:03:00Z, which was missed" in run.error


@pytest.mark.parametrize("policy", ["skip", "latest"])
@on_small_cluster()
async def test_an_alert_about_missed_slots_repairs_only_the_one_that_is_needed(small, policy):
    sync, _ = await outage(small, policy, 1200)
    missed = (await small.rows(sync))[0]
    command = "everbell failed retry --include scheduled --include never_ran --job sync"
    repair = await repair_after(small.store, sync, missed)
    assert repair.line() == (command if policy == "skip" else "")


@on_small_cluster()
async def test_a_failed_replacement_is_repaired_with_the_runs_of_the_slots_that_it_replaced(small):
    small.script["sync", "work"] = [(0, FAILED), (0, DONE)]
    sync, report = await outage(small, "latest")
    failed = (await small.rows(sync))[-1]
    assert "failed retry --include scheduled --job sync" in (await why(small.services, report)).hint
    await runs.retry_downstream(small.services, LOCAL, failed.id)
    await passes(3)
    assert await states(small, report) == ["failed", "succeeded"]


@on_small_cluster()
async def test_a_needed_run_that_is_giving_up_at_the_same_moment_is_not_called_running(small):
    small.script["a", "work"] = [(0, FAILED)]
    await small.job("a", schedule=DAILY)
    await small.job("b", schedule=DAILY, needs=needs("a", wait_s=10))
    last = await small.job("c", schedule=DAILY, needs=needs("b", wait_s=10))
    [run] = await small.ended(last)
    assert run.error.endswith(("which is queued", "which failed: it gave up waiting"))
    began = [it for it in (await why(small.services, last)).facts if "began" in it]
    assert [it.partition(" of ")[0] for it in began] == ["it began with `a`"]


@pytest.mark.parametrize("schedule", [DAILY, "10 0 8 * * *"])
@on_small_cluster()
async def test_removing_a_machine_does_not_release_runs_that_wait_for_its_failed_copy(
    small, schedule
):
    small.script["backup@two", "work"] = [(0, FAILED), (0, DONE)]
    each = await small.job("backup", schedule=DAILY, run_on="each")
    _, two = [await copy_on(small, each, host) for host in ("one", "two")]
    report = await small.job("report", schedule=schedule, needs=needs("backup"))
    [failed] = await small.ended(two)
    for enabled in (False, True):
        await jobs.set_enabled(small.services, MACHINES, two.id, enabled)
        await passes(15)
        assert await states(small, report) == ["queued"]
    await runs.retry(small.services, LOCAL, failed.id)
    assert [run.state for run in await small.ended(report)] == ["succeeded"]


@on_small_cluster()
async def test_a_removed_machine_does_not_count_for_later_slots(small):
    small.script["backup@two", "work"] = [(0, FAILED)]
    each = await small.job("backup", schedule="2 * * * * *", run_on="each")
    _, two = [await copy_on(small, each, host) for host in ("one", "two")]
    report = await small.job("report", schedule="10 * * * * *", needs=needs("backup"))
    await small.ended(two)
    await jobs.set_enabled(small.services, MACHINES, two.id, False)
    await passes(75)
    assert await states(small, report) == ["failed", "succeeded"]


@on_small_cluster()
async def test_a_later_slot_of_a_needed_job_counts_for_one_that_an_outage_missed(small):
    await small.job("sync", schedule="0 * * * * *")
    report = await small.job("report", schedule="0 3 8 * * *", needs=needs("sync"))
    small.cluster.crash(small.cluster.lives[0], "test")
    await passes(320)
    small.boot()
    await passes(30)
    assert await states(small, report) == ["succeeded"]
