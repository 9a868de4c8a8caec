"""On each store: open failed work outlasts the history, and is retried only once."""

import asyncio
import dataclasses
from functools import partial

import pytest
from msgspec.structs import replace

from everbell.config.schema import Settings
from everbell.core.last_runs import last_runs_of
from everbell.core.pipelines.needed import needs_of
from everbell.domain.errors import ConflictError, ValidationError
from everbell.domain.jobs.policies import Misfire, Needs
from everbell.domain.remembered import FOREVER_US
from everbell.domain.run import RunKey
from everbell.domain.times import DAY_US
from everbell.engine.upkeep.retention import Retention
from everbell.ports.store import RunFilter
from everbell.testing.virtual import SimClock, SimEntropy
from everbell.usecases import holds
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.runs import runs
from everbell.usecases.work import keeping, undone_work
from everbell.usecases.work.backfill import BackfillRequest
from everbell.usecases.work.keeping import keep_undone_slots
from everbell.usecases.work.selection import Cursor, WorkSelection
from support.callers.backfills import backfill
from support.contracts.history import chunk
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    claim,
    decision,
    end,
    new_run,
    unclaimed,
)
from support.contracts.open_work import keep_failed_work
from support.contracts.work import ALL, INPUT, ended, failed, listed, retry_id, succeeded
from support.databases.failing import end_queued

LATER = NOW + 40 * DAY_US
NEXT_YEAR = NOW + 365 * DAY_US
YEARLY = "0 8 21 11 *"
"""Its slots are NOW and NEXT_YEAR."""


class Clock(SimClock):
    def now_us(self):
        return LATER


@pytest.fixture
async def services(store):
    """The use cases, 40 days after NOW."""
    return Services(
        store=store,
        clock=Clock(LATER),
        entropy=SimEntropy("ids"),
        settings=Settings(),
        secret_key=bytes(32),
    )


async def purge(store):
    """Do what retention does at LATER."""
    work = await store.settled_work(100)
    await store.forget_work([key for key, is_closed in work.items() if is_closed])
    await store.purge(LATER - 30 * DAY_US, 100)


async def stored(store, states=()):
    found = await store.list_runs(RunFilter(states=states, future=None), 100)
    return sorted(run.key for run in found)


async def job_with_failed_slot(store):
    job = await add_job(store, schedule=YEARLY)
    queued = decision(job, next_us=NEXT_YEAR, unclaimed_slots=(unclaimed(NOW, "queued"),))
    await store.decide("n1", [queued], NOW)
    await ended(store, RunKey(NOW, job.id), listing="no")
    return await store.get_job(job.id)


async def test_old_failed_work_is_retried_with_its_input(store, services):
    await failed(store, await add_job(store), "a")
    await purge(store)
    await purge(store)

    await undone_work.retry(services, LOCAL, WorkSelection(), Cursor(LATER))

    [queued] = await stored(store, ("queued",))
    assert await store.read_input(queued) == INPUT


async def test_the_first_and_the_last_run_of_open_work_stay(store):
    job = await add_job(store)
    first = await failed(store, job, "a")
    await failed(store, job, retry_id(1), work=first)
    last = await failed(store, job, retry_id(2), work=first)

    await purge(store)

    assert await stored(store) == [first, last]


async def test_dismissed_work_expires(store):
    work = await failed(store, await add_job(store), "a")
    await purge(store)

    await store.dismiss_failed([work], LATER)
    await purge(store)

    assert await stored(store) == []


async def test_work_that_a_retry_has_done_expires(store):
    job = await add_job(store)
    work = await failed(store, job, "a")
    await succeeded(store, job, retry_id(1), work=work)

    await purge(store)

    assert await stored(store) == []


@pytest.fixture
async def too_much_work(store, monkeypatch):
    """The failures a, b and c, in this order, of which a project keeps two."""
    keep_failed_work(monkeypatch, 2)
    job = await add_job(store)
    for number, name in enumerate("abc"):
        await failed(store, job, name, finished_us=NOW + 2 + number)


@pytest.mark.usefixtures("too_much_work")
async def test_work_beyond_the_limit_expires(store):
    await purge(store)
    await purge(store)

    assert await listed(store) == ["b", "c"]
    assert (await store.count_failed(ALL)).expired == 1


@pytest.mark.usefixtures("too_much_work")
async def test_only_work_beyond_the_limit_has_a_date_of_expiry(store, services):
    times = await undone_work.expiry_times(services, LOCAL, await store.list_failed(ALL, 9))

    assert list(times.values()) == [NOW + 30 * DAY_US, FOREVER_US, FOREVER_US]


async def test_the_latest_slot_can_be_backfilled_beyond_the_history(store, services):
    job = await job_with_failed_slot(store)
    await purge(store)

    await backfill(services, LOCAL, job, BackfillRequest(from_us=NOW - DAY_US, to_us=LATER))

    assert await stored(store, ("queued",)) == [RunKey(NOW, job.id, "backfill1")]


async def test_a_kept_slot_that_a_retry_has_done_is_not_backfilled(store, services):
    job = await job_with_failed_slot(store)
    await succeeded(store, job, "r1", given="", work=RunKey(NOW, job.id))
    await purge(store)

    await backfill(services, LOCAL, job, BackfillRequest(from_us=NOW, to_us=LATER))

    assert await stored(store, ("queued",)) == []


async def test_a_backfill_with_an_unknown_old_slot_is_refused(store, services):
    job = await job_with_failed_slot(store)
    request = BackfillRequest(from_us=NOW - 400 * DAY_US, to_us=LATER)

    with pytest.raises(ValidationError):
        await backfill(services, LOCAL, job, request)


async def test_a_failed_slot_expires_once_the_job_has_a_later_one(store):
    job = await job_with_failed_slot(store)
    later = decision(job, unclaimed_slots=(unclaimed(NEXT_YEAR, "queued"),))
    await store.decide("n1", [later], NEXT_YEAR)

    await purge(store)

    assert await stored(store) == [RunKey(NEXT_YEAR, job.id)]


async def test_simultaneous_retries_give_one_run(store, services):
    work = await failed(store, await add_job(store), "a")
    single = [runs.retry(services, LOCAL, work.id) for _ in range(6)]
    bulk = [undone_work.retry(services, LOCAL, WorkSelection(), Cursor(LATER)) for _ in range(3)]

    results = await asyncio.gather(*single, *bulk, return_exceptions=True)

    assert all(isinstance(it, ConflictError) for it in results if isinstance(it, Exception))
    assert len(await stored(store, ("queued",))) == 1


async def test_a_node_cannot_claim_a_slot_that_was_backfilled_during_a_hold(store, services):
    job = await add_job(store, schedule=YEARLY, overlap="allow")
    services = replace_history(services, days=50)
    hold = await holds.add(services, LOCAL, "job", job.id)
    await backfill(services, LOCAL, job, BackfillRequest(from_us=NOW, to_us=NOW + SEC))
    await holds.release(services, LOCAL, hold.id, "each")

    await store.decide("n1", [decision(await store.get_job(job.id))], LATER)

    assert len(await stored(store)) == 1


def replace_history(services, days):
    engine = replace(services.settings.engine, history_days=days)
    return dataclasses.replace(services, settings=replace(services.settings, engine=engine))


# --- slots that count -----------------------------------------------------------------------------

DAILY = {"schedule": "0 8 * * *", "misfire": Misfire(policy="all")}


async def job_with_days(store, *states, **fields):
    """Add a job whose slots from NOW on have ended in these states, each with some output."""
    job = await add_job(store, **(DAILY | fields))
    for day, state in enumerate(states):
        slot_us = NOW + day * DAY_US
        job = await store.get_job(job.id)
        decided = decision(job, claims=(claim(slot_us),), next_us=slot_us + DAY_US)
        [run] = (await store.decide("n1", [decided], slot_us))[0].runs
        await store.append_output([chunk(run.key, 0, b"disk full")])
        times = {"started_us": slot_us, "finished_us": slot_us + 1, "output_bytes": 9}
        await store.finish([end(run, state=state, **times)], slot_us)
    return job


async def delete_history(services, until_us=LATER - 30 * DAY_US):
    clock = SimClock(until_us + 30 * DAY_US)
    clock.certain_us = clock.now_us
    keep_undone = partial(keep_undone_slots, services)
    retention = Retention(clock, services.store, 30, 30, keep_undone=keep_undone)
    while await retention.delete_batch() != retention.period_s:
        pass


async def undone_days(services):
    cursor = Cursor(LATER)
    slots, _ = await undone_work.list_slots(services, LOCAL, WorkSelection(), cursor, 100)
    return [(slot.key.slot_us - NOW) // DAY_US for slot in slots]


async def retry_days(services):
    await undone_work.retry(services, LOCAL, WorkSelection(), Cursor(LATER), include=["scheduled"])
    await end_queued(services.store, LATER + 1, "succeeded")


async def dismiss_days(services):
    cursor = Cursor(LATER)
    await undone_work.dismiss(services, LOCAL, WorkSelection(), cursor, include=["scheduled"])


async def test_an_old_slot_that_counts_stays_listed_with_its_output(store, services):
    job = await job_with_days(store, "succeeded", "failed", "succeeded")
    failed_key = RunKey(NOW + DAY_US, job.id)

    await delete_history(services)
    await delete_history(services, LATER - 29 * DAY_US)

    assert await undone_days(services) == [1]
    assert await stored(store) == [failed_key]
    assert [piece.data for piece in await store.read_output(failed_key, 1, 0, 99)] == [b"disk full"]


@pytest.mark.parametrize("settle", [retry_days, dismiss_days])
async def test_an_old_slot_that_was_settled_never_returns(store, services, settle):
    await job_with_days(store, "failed", "succeeded")
    await delete_history(services)

    await settle(services)

    for days in (-29, 2, 3):  # the retry or the dismissal expires too
        assert await undone_days(services) == []
        await delete_history(services, LATER + days * DAY_US)
    assert await undone_days(services) == []
    assert await store.list_kept_slots(None) == []


async def test_only_the_undone_slots_of_an_old_range_stay_listed(store, services):
    job = await add_job(store, **DAILY)
    missed = replace(unclaimed(NOW, "missed"), until_us=NOW + 2 * DAY_US, count=3)
    await store.decide("n1", [decision(job, next_us=NEXT_YEAR, unclaimed_slots=(missed,))], NOW)
    day_1 = replace(new_run(job, "backfill1"), work=RunKey(NOW + DAY_US, job.id))
    await store.queue_work([replace(day_1, key=replace(day_1.work, trigger_id="backfill1"))])
    await end_queued(store, NOW + DAY_US + SEC, "succeeded")

    await delete_history(services)

    assert await undone_days(services) == [0, 2]


async def test_a_kept_failure_is_neither_the_last_run_nor_a_later_need(store, services):
    load = await job_with_days(store, "failed", "succeeded", name="load")
    report = await add_job(store, name="report", needs=Needs(jobs=("load",)), **DAILY)

    await delete_history(services)

    [need] = await needs_of(store, report, RunKey(NOW + DAY_US, report.id))
    assert need.state == "succeeded"
    assert (await last_runs_of(store, [load], LATER))[load.id].begun.state == "succeeded"


async def test_a_project_keeps_only_its_latest_undone_slots(store, services, monkeypatch):
    monkeypatch.setattr(keeping, "KEPT_MAX", 2)
    await job_with_days(store, "failed", "failed", "failed", "succeeded")

    await delete_history(services)

    assert await undone_days(services) == [1, 2]
