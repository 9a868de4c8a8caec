"""A backfill is whole or absent, and cancelling it leaves its unstarted slots as they were.

The jobs run every ten seconds, and each of their slots counts. Times are seconds after the
cluster's start, so the slots are 10, 20, 30 and so on.
"""

import asyncio

import pytest

from everbell.domain.errors import ConflictError
from everbell.domain.jobs.policies import Misfire, Needs
from everbell.domain.times import US
from everbell.ports.work import WorkFilter
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.work import backfill_passes, backfill_pipeline, undone_slots
from everbell.usecases.work.backfill import BackfillRequest
from everbell.usecases.work.selection import Cursor
from support.databases import direct
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

EACH_SLOT = {"schedule": "*/10 * * * * *", "misfire": Misfire(policy="all")}
FIRST_THREE = BackfillRequest(from_us=BASE_US + 10 * US, to_us=BASE_US + 30 * US)
AGAIN = BackfillRequest(
    from_us=FIRST_THREE.from_us, to_us=FIRST_THREE.to_us, include=("downstream", "succeeded")
)


async def backfill(small, job, request=FIRST_THREE, services=None):
    current = await small.store.get_job(job.id)
    return await backfill_pipeline.run(services or small.services, LOCAL, current, request)


async def cancel(small, job):
    await backfill_passes.cancel(small.services, LOCAL, job)


def started(small, name):
    """Return the slots for which a job has really started, in that order."""
    slots_us = (work.run.key.slot_us for work in small.given if work.job_name == name)
    return [(slot_us - BASE_US) // US for slot_us in slots_us]


async def listed(small):
    """Return the slots that `failed list` shows."""
    cursor = Cursor(small.clock.now_us())
    slots, _ = await undone_slots.list_page(small.services, LOCAL, WorkFilter(), cursor, 100)
    return sorted((slot.key.slot_us - BASE_US) // US for slot in slots)


async def failed_three_times(small, **fields):
    small.script["export", "work"] = [(0, FAILED)]
    job = await small.job("export", **EACH_SLOT, **fields)
    await passes(31)
    small.given.clear()
    return job


async def held_for_three_slots(small):
    job = await small.job("export", **EACH_SLOT)
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(31)
    return job, hold


async def done_pipeline(small):
    """Return `extract` and `load`, which needs it, after three slots."""
    extract = await small.job("extract", **EACH_SLOT)
    load = await small.job("load", **EACH_SLOT, needs=Needs(("extract",)))
    await passes(33)
    small.given.clear()
    return extract, load


def before_first_write(small, monkeypatch, event):
    """Let something happen between the first backfill's choice and its write."""
    events = [event]
    queue_work = type(small.store).queue_work

    async def delayed(store, runs):
        if events:
            await events.pop()()
        return await queue_work(store, runs)

    monkeypatch.setattr(type(small.store), "queue_work", delayed)


# --- whole or absent ---


@on_small_cluster()
async def test_a_write_that_fails_at_the_last_step_queues_no_step(small):
    extract, load = await done_pipeline(small)
    refuse_load = f"""
        CREATE TRIGGER full_disk BEFORE INSERT ON runs WHEN new.job_id = {load.id}
        BEGIN SELECT raise(ABORT, 'the disk is full'); END
    """
    await direct.execute(small.store, refuse_load)

    with pytest.raises(Exception, match="the disk is full"):
        await backfill(small, extract, AGAIN)
    await passes(3)

    assert started(small, "extract") == []


@on_small_cluster()
async def test_a_step_that_is_edited_meanwhile_still_runs(small, monkeypatch):
    extract, load = await done_pipeline(small)
    edit = f"UPDATE jobs SET version = version + 1 WHERE id = {load.id}"
    before_first_write(small, monkeypatch, lambda: direct.execute(small.store, edit))

    await backfill(small, extract, AGAIN)
    await passes(5)

    assert started(small, "load") == [10, 20, 30]


@on_small_cluster()
async def test_a_backfill_of_several_steps_has_one_audit_entry(small):
    extract, _ = await done_pipeline(small)

    await backfill(small, extract, AGAIN)

    entries = await small.store.list_audit(None, 100)
    assert [entry.target for entry in entries if entry.what == "job.backfill"] == [str(extract.id)]


@on_small_cluster()
async def test_a_backfill_beside_a_bulk_retry_does_each_slot_once(small):
    job = await failed_three_times(small)
    small.script["export", "work"] = [(1, DONE)]

    await asyncio.gather(backfill(small, job), small.retry_failed())
    await passes(8)

    assert started(small, "export") == [10, 20, 30]


@on_small_cluster()
async def test_slots_that_a_retry_got_to_first_count_as_active(small, monkeypatch):
    job = await failed_three_times(small)
    small.script["export", "work"] = [(1, DONE)]
    before_first_write(small, monkeypatch, small.retry_failed)

    [filled] = await backfill(small, job)

    assert filled.slots == ()
    assert filled.waiting == 3


@on_small_cluster()
async def test_held_slots_that_a_release_drops_meanwhile_still_run_once(small, monkeypatch):
    job, hold = await held_for_three_slots(small)

    async def release():
        await holds.release(small.services, LOCAL, hold.id, "skip")
        await passes(2)

    before_first_write(small, monkeypatch, release)

    await backfill(small, job)
    await passes(4)

    assert started(small, "export") == [10, 20, 30]


@on_small_cluster()
async def test_held_slots_that_a_release_runs_meanwhile_are_not_repeated(small, monkeypatch):
    job, hold = await held_for_three_slots(small)

    async def release():
        await holds.release(small.services, LOCAL, hold.id, "each")
        await passes(3)

    before_first_write(small, monkeypatch, release)

    [filled] = await backfill(small, job)
    await passes(3)

    assert filled.done == 3
    assert started(small, "export") == [10, 20, 30]


@on_small_cluster()
async def test_upstream_leaves_out_a_failed_job_that_runs_at_most_once(small):
    await failed_three_times(small, delivery="at_most_once")
    report = await small.job("report", **EACH_SLOT, needs=Needs(("export",)))
    request = BackfillRequest(FIRST_THREE.from_us, FIRST_THREE.to_us, include=("upstream",))

    await backfill(small, report, request)
    await passes(5)

    assert started(small, "export") == []


@on_small_cluster()
async def test_upstream_is_refused_if_a_needed_job_had_no_slot_yet(small):
    await passes(31)
    await small.job("extract", schedule="@every 10s")
    load = await small.job("load", **EACH_SLOT, needs=Needs(("extract",)))
    request = BackfillRequest(FIRST_THREE.from_us, FIRST_THREE.to_us, include=("upstream",))

    with pytest.raises(ConflictError, match="`extract` has no slot"):
        await backfill(small, load, request)


# --- cancelling ---


@on_small_cluster()
async def test_held_slots_of_a_cancelled_backfill_run_at_the_release(small):
    job, hold = await held_for_three_slots(small)
    await backfill(small, job)

    await cancel(small, job)
    await holds.release(small.services, LOCAL, hold.id, "each")
    await passes(5)

    assert started(small, "export") == [10, 20, 30]


@on_small_cluster()
async def test_held_slots_are_listed_if_their_backfill_is_cancelled_after_the_release(small):
    job, hold = await held_for_three_slots(small)
    small.script["export", "work"] = [(60, DONE)]
    await backfill(small, job)
    await holds.release(small.services, LOCAL, hold.id, "each")
    await passes(3)
    assert started(small, "export") == [10]

    await cancel(small, job)
    await passes(2)

    assert await listed(small) == [20, 30]


@on_small_cluster()
async def test_failed_slots_stay_listed_even_if_their_backfill_had_started(small):
    job = await failed_three_times(small)
    small.script["export", "work"] = [(60, DONE)]
    await backfill(small, job)
    await passes(2)
    assert started(small, "export") == [10]

    await cancel(small, job)
    await passes(3)

    assert await listed(small) == [10, 20, 30]


@on_small_cluster()
async def test_slots_that_a_release_has_dropped_stay_listed(small):
    job, hold = await held_for_three_slots(small)
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(2)
    await holds.add(small.services, LOCAL, "job", job.id)
    await backfill(small, job)

    await cancel(small, job)

    assert await listed(small) == [10, 20, 30]


@on_small_cluster()
async def test_a_slot_inside_a_range_stays_listed_after_its_backfill_had_started(small):
    job, hold = await held_for_three_slots(small)
    await passes(300)  # the release stores that many slots as one range
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(2)
    small.script["export", "work"] = [(60, DONE)]
    await backfill(small, job, BackfillRequest(BASE_US + 20 * US, BASE_US + 20 * US))
    await passes(2)

    await cancel(small, job)
    await passes(2)

    assert 20 in await listed(small)
