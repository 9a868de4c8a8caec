"""On each store: open failed work outlasts the history, and is retried only once."""

import asyncio
import dataclasses

import pytest
from msgspec.structs import replace

from everbell.config.schema import Settings
from everbell.domain.errors import ConflictError, ValidationError
from everbell.domain.remembered import FOREVER_US
from everbell.domain.run import RunKey
from everbell.domain.times import DAY_US
from everbell.ports.store import RunFilter
from everbell.testing.virtual import SimClock, SimEntropy
from everbell.usecases import holds
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.runs import runs
from everbell.usecases.work import undone_work
from everbell.usecases.work.backfill import BackfillRequest
from everbell.usecases.work.selection import Cursor, WorkSelection
from support.callers.backfills import backfill
from support.contracts.making import NOW, SEC, add_job, decision, unclaimed
from support.contracts.open_work import keep_failed_work
from support.contracts.work import ALL, INPUT, ended, failed, listed, retry_id, succeeded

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
