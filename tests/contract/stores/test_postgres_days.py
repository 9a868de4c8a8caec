"""Ended runs, attempts and output are partitioned by day."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from msgspec.structs import replace

from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.ports.store import NewRun, OutputChunk, RunFilter
from everbell.stores.postgres import PostgresStore
from everbell.stores.postgres.queries.days import AHEAD, DAY_US
from support.contracts.history import chunk
from support.contracts.making import NOW, add_job, claim, decision, end, new_run, unclaimed
from support.servers.postgres_server import PostgresServer

TODAY = "SELECT floor(extract(epoch FROM now()) / 86400)::bigint"


@pytest.fixture
def url(postgres_server: PostgresServer) -> str:
    """A database without tables: a copy would have the partitions of the day of its original."""
    return postgres_server.url(postgres_server.new_database())


@pytest.fixture
async def store(url: str) -> AsyncIterator[PostgresStore]:
    opened = await PostgresStore.open(url)
    yield opened
    await opened.close()


async def days(con: Any, parent: str = "ended_runs") -> list[int]:
    """Return the days that have an attached partition."""
    found = await con.fetch(
        "SELECT from_us / 86400000000 AS day FROM partitions p"
        " JOIN pg_class c ON c.relname = p.name JOIN pg_inherits i ON i.inhrelid = c.oid"
        " WHERE p.parent = $1 AND i.inhparent = ('everbell.' || p.parent)::regclass ORDER BY day",
        parent,
    )
    return [row[0] for row in found]


async def ended(store: PostgresStore, job: Job, slot_us: int) -> Run:
    """Claim a slot of any day, write output of it, and end it after a second attempt."""
    job = await store.get_job(job.id)
    given = decision(job, claims=(claim(slot_us, None),), next_us=(job.next_slot_us or 0) + 1)
    [answer] = await store.decide("n1", [given], NOW)
    [run] = answer.runs
    await store.append_output([chunk(run.key, 0, b"said")])
    [again] = await store.finish([end(run, state="failed", next_due_us=NOW)], NOW)
    assert again.run is not None
    [finished] = await store.finish([end(again.run)], NOW)
    assert finished.run is not None
    return finished.run


async def test_partitions_for_the_next_days_exist_when_several_nodes_open_the_store_at_once(
    url: str, con: Any
) -> None:
    stores = await asyncio.gather(*(PostgresStore.open(url) for _ in range(4)))
    today = await con.fetchval(TODAY)
    for parent in ("ended_runs", "attempts", "output"):
        assert await days(con, parent) == [today, today + 1]
    await asyncio.gather(*(one.purge(0, 1) for one in stores))
    for parent in ("ended_runs", "attempts", "output"):
        assert await days(con, parent) == list(range(today, today + AHEAD + 1))
    for one in stores:
        await one.close()


async def test_days_that_are_over_are_dropped_whole(store: PostgresStore, con: Any) -> None:
    job = await add_job(store)
    today = await con.fetchval(TODAY)
    runs = [await ended(store, job, (today - 5 + n // 3) * DAY_US + n) for n in range(12)]
    assert await days(con) == [*range(today - 5, today - 1), today, today + 1]
    # A whole day is purged, however small the limit is.
    assert await store.purge((today - 3) * DAY_US, 1) == 6
    assert await days(con) == [today - 3, today - 2, *range(today, today + AHEAD + 1)]
    assert await days(con, "output") == await days(con)
    assert await days(con, "attempts") == await days(con)
    left = [run.key for run in await store.list_runs(RunFilter(), 99)]
    assert left == [run.key for run in reversed(runs[6:])]
    with pytest.raises(NotFoundError):
        await store.get_run(runs[5].key)
    assert await store.purge((today - 3) * DAY_US, 1) == 0
    # Not a whole day: one by one, oldest first.
    assert await store.purge(runs[7].key.slot_us + 1, 1) == 1
    assert await store.attempts(runs[6].key) == []
    assert len(await store.attempts(runs[7].key)) == 1


async def test_the_partition_of_a_day_is_kept_until_its_last_run_ends(
    store: PostgresStore, con: Any
) -> None:
    job = await add_job(store)
    today = await con.fetchval(TODAY)
    over, going = [await ended(store, job, (today - 9) * DAY_US + n) for n in range(2)]
    slot = (today - 9) * DAY_US + 7
    given = decision(await store.get_job(job.id), claims=(claim(slot, None),), next_us=NOW + DAY_US)
    [answer] = await store.decide("n1", [given], NOW)
    [run] = answer.runs
    await store.append_output([chunk(run.key, 0, b"still")])
    assert await store.purge((today - 8) * DAY_US, 10) == 2
    assert today - 9 in await days(con)
    assert [it.key for it in await store.list_runs(RunFilter(), 9)] == [run.key]
    assert [it.data for it in await store.read_output(run.key, 1, 0, 9)] == [b"still"]
    assert await store.read_output(over.key, 1, 0, 9) == []
    assert await store.attempts(going.key) == []
    await store.finish([end(run)], NOW)
    assert await store.purge((today - 8) * DAY_US, 10) == 1
    assert today - 9 not in await days(con)


async def test_a_range_keeps_only_its_own_day_until_its_last_slot_expires(
    store: PostgresStore, con: Any
) -> None:
    job = await add_job(store)
    today = await con.fetchval(TODAY)
    first = unclaimed((today - 9) * DAY_US, "missed")
    unclaimed_slots = (replace(first, until_us=(today - 3) * DAY_US, count=7),)
    await store.decide("n1", [decision(job, unclaimed_slots=unclaimed_slots)], NOW)
    await ended(store, await add_job(store, "other"), (today - 8) * DAY_US)
    assert await store.purge((today - 3) * DAY_US, 10) == 1
    assert [day for day in await days(con) if day < today] == [today - 9]
    assert await store.purge((today - 2) * DAY_US, 10) == 1
    assert [day for day in await days(con) if day < today] == []


async def test_later_output_of_a_day_that_a_range_keeps_expires_too(store, con):
    job = await add_job(store)
    today = await con.fetchval(TODAY)
    first = unclaimed((today - 9) * DAY_US, "missed")
    unclaimed_slots = (replace(first, until_us=(today - 3) * DAY_US, count=7),)
    await store.decide("n1", [decision(job, unclaimed_slots=unclaimed_slots)], NOW)
    await store.purge((today - 3) * DAY_US, 10)
    run = await ended(store, await add_job(store, "other"), first.slot_us)
    await store.purge((today - 2) * DAY_US, 10)
    assert await store.attempts(run.key) == []
    assert await store.read_output(run.key, 1, 0, 9) == []


async def test_what_is_far_off_shares_a_partition_until_its_day_is_near(
    store: PostgresStore, con: Any
) -> None:
    job = await add_job(store)
    today = await con.fetchval(TODAY)
    soon, later = (today + AHEAD + 5) * DAY_US, 47_482 * DAY_US  # in the year 2100
    await store.enqueue(NewRun(
        key=RunKey(later, job.id, "m1"), project_id=1, version=1, trigger="manual", due_us=NOW
    ), NOW)  # fmt: skip
    [run] = await store.take_queued("n1", NOW, 9)
    await store.finish([end(run)], NOW)
    rest = "SELECT slot_us FROM ended_runs_rest"
    assert await con.fetchval(rest) == later
    assert 47_482 not in await days(con)
    # One that was stored before its day had a partition moves into it.
    await con.execute(
        "INSERT INTO ended_runs (slot_us, job_id, trigger_id, project_id, version, state, cause,"
        " due_us) VALUES ($1, $2, 'm2', 1, 1, 'succeeded', 'manual', $1)",
        soon,
        job.id,
    )
    await store._days.ensure_partitions([soon])
    assert today + AHEAD + 5 not in await days(con)
    await store._days.ahead(AHEAD + 5)
    assert [row[0] for row in await con.fetch(rest)] == [later]
    assert (await store.get_run(RunKey(soon, job.id, "m2"))).state == "succeeded"
    # Rows without a partition for their day are purged one by one.
    assert await store.purge(later + DAY_US, 1) == 1
    assert await store.purge(later + DAY_US, 1) == 1
    assert await con.fetchval("SELECT count(*) FROM ledger") == 0


async def test_runs_of_long_ago_are_treated_like_others(store: PostgresStore, con: Any) -> None:
    job = await add_job(store)
    long_ago = 100 * DAY_US
    run = await ended(store, job, long_ago)
    assert await con.fetchval("SELECT slot_us FROM ended_runs_rest") == long_ago
    assert await store.list_runs(RunFilter(job_id=job.id), 9) == [run]
    assert len(await store.attempts(run.key)) == 1
    assert [it.data for it in await store.read_output(run.key, 1, 0, 9)] == [b"said"]
    given = decision(await store.get_job(job.id), claims=(claim(long_ago),), next_us=NOW)
    [again] = await store.decide("n1", [given], NOW)
    assert again.runs == (), "the slot ran"
    assert await store.purge(long_ago + 1, 9) == 0, "it has only just ended"
    assert await store.purge(NOW + DAY_US, 9) == 1
    assert await store.list_runs(RunFilter(), 9) == []
    assert await con.fetchval("SELECT count(*) FROM output") == 0


async def test_a_key_is_there_once_while_its_run_moves(url: str, store: PostgresStore) -> None:
    other = await PostgresStore.open(url)
    job = await add_job(store)
    for turn in range(30):
        new = new_run(job, f"m{turn}")
        await store.enqueue(new, NOW)
        [run] = await store.take_queued("n1", NOW, 9)
        results = await asyncio.gather(
            store.finish([end(run)], NOW),
            *(one.enqueue(new, NOW) for one in (other, store, other, other)),
        )
        assert {it.key for it in results[1:]} == {new.key}
        assert len(await store.list_runs(RunFilter(), 999)) == turn + 1
        assert await store.take_queued("n1", NOW, 9) == []
    await other.close()


async def test_partitions_come_and_go_under_load(url: str, store: PostgresStore) -> None:
    """No caller fails or waits for long, and every run is listed once."""
    other = await PostgresStore.open(url)
    jobs = [await add_job(store, f"j{n}", cursor=NOW) for n in range(4)]
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()

    async def work(one: PostgresStore, job: Job) -> tuple[int, float]:
        count, longest = 0, 0.0
        while not stop.is_set():
            before = loop.time()
            run = await ended(one, job, NOW + count)
            await one.list_runs(RunFilter(), 5)
            assert (await one.get_run(run.key)).state == "succeeded"
            longest = max(longest, loop.time() - before)
            count += 1
        return count, longest

    async def change() -> None:
        today = NOW // DAY_US
        for turn in range(12):
            await (store, other)[turn % 2]._days.ensure_partitions([(today - 30 + turn) * DAY_US])
            await asyncio.gather(
                store._days.drop((today - 31 + turn) * DAY_US), other._days.ahead()
            )
        stop.set()

    tasks = [work(one, job) for one, job in zip((store, other) * 2, jobs, strict=True)]
    *done, _ = await asyncio.gather(*tasks, change())
    assert len(await store.list_runs(RunFilter(), 99_999)) == sum(count for count, _ in done)
    assert max(longest for _, longest in done) < 5
    await other.close()


async def test_output_of_many_days_is_read_by_key(store: PostgresStore) -> None:
    job = await add_job(store)
    runs = [await ended(store, job, NOW + n * DAY_US) for n in range(3)]
    for run in runs:
        assert [it.data for it in await store.read_output(run.key, 1, 0, 9)] == [b"said"]
    await store.append_output([OutputChunk(
        key=runs[0].key, attempt=1, offset=0, stream="stdout", at_us=NOW, data=b"again"
    )])  # fmt: skip
    assert [it.data for it in await store.read_output(runs[0].key, 1, 0, 9)] == [b"said"]
    newest = await store.last_runs([job.id])
    assert newest[job.id][0] == runs[-1]
    await store.delete_job(job.id)
    assert await store.list_runs(RunFilter(), 9) == []


@pytest.mark.parametrize("parent", ["ended_runs", "attempts", "output"])
async def test_a_listed_partition_may_be_missing(store: PostgresStore, con: Any, parent) -> None:
    """Logical replication copies the list of partitions, but doesn't create their tables."""
    today = await con.fetchval(TODAY)
    await store._days.ahead()
    await con.execute("SELECT make_day_2($1)", today - 40)
    name_of_day = "SELECT name FROM partitions WHERE parent = $1 AND from_us = $2"

    for day in (today - 40, today + 2):
        await con.execute(f"DROP TABLE {await con.fetchval(name_of_day, parent, day * DAY_US)}")
        await store.purge((today - 30) * DAY_US, 9)

        assert await con.fetchval("SELECT min(from_us) FROM partitions") > (today - 30) * DAY_US
        assert today + 2 in await days(con, parent)


async def test_a_refused_lock_is_tried_again_only_after_the_last_batch(
    store: PostgresStore, con: Any, monkeypatch
) -> None:
    monkeypatch.setattr("everbell.stores.postgres.queries.days.LOCK_TRIES", 1)
    job = await add_job(store)
    day = NOW // DAY_US - 40
    await con.execute("SELECT make_day_2($1)", day)
    for number in range(2):
        await ended(store, job, day * DAY_US + number)
    await store._days.ahead()

    async with con.transaction():
        await con.execute("LOCK TABLE output IN ACCESS SHARE MODE")  # as pg_dump does
        assert await store.purge(NOW + DAY_US, 1) == 1

    assert await store.purge(NOW + DAY_US, 1) == 1
    assert await store.purge(NOW + DAY_US, 1) == 0
    assert day in await days(con)

    await store.purge(NOW + DAY_US, 1)
    assert day not in await days(con)


async def test_old_runs_expire_although_a_deleted_history_times_out(
    store: PostgresStore, con: Any
) -> None:
    today = await con.fetchval(TODAY)
    old_run = await ended(store, await add_job(store), (today - 5) * DAY_US)
    deleted = await add_job(store, "deleted")
    await store.delete_job(deleted.id, defers_history=True)
    # `query_canceled` is the error of a statement timeout.
    await con.execute("""
        CREATE FUNCTION time_out() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN RAISE query_canceled; END';
        CREATE TRIGGER time_out BEFORE DELETE ON job_cleanups EXECUTE FUNCTION time_out()
    """)

    await store.purge(today * DAY_US, 10)

    with pytest.raises(NotFoundError):
        await store.get_run(old_run.key)
    assert await con.fetchval("SELECT job_id FROM job_cleanups") == deleted.id
