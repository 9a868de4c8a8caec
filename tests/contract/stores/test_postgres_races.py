"""A call of the store meets the transaction of another node.

The connection ``con`` plays the other node. It keeps its transaction open until the store's call
waits for a lock, so that the two surely meet. A third connection, ``monitor``, observes that.

History has a partition for each day. The rows of a day without one go to a shared partition, such
as ``ended_runs_rest``. The SQL function ``make_day_2`` creates the partitions of a day.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from typing import Any

import asyncpg
import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.domain.run import Run, RunKey
from everbell.stores.postgres import PostgresStore
from everbell.stores.postgres.queries import ledger
from everbell.stores.postgres.queries.days import DAY_US
from support.contracts.history import chunk
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    claim,
    claimed,
    decision,
    end,
    hold,
    new_job,
)

TODAY = "SELECT floor(extract(epoch FROM now()) / 86400)::bigint"


@pytest.fixture
async def store(url: str) -> AsyncIterator[PostgresStore]:
    opened = await PostgresStore.open(url)
    yield opened
    await opened.close()


@pytest.fixture
async def monitor(url: str) -> AsyncIterator[Any]:
    opened = await asyncpg.connect(url, server_settings={"search_path": "everbell"})
    yield opened
    await opened.close()


async def start_until_blocked(call: Awaitable[Any], monitor: Any) -> asyncio.Future[Any]:
    """Start a call of the store, and return its task once it waits for a lock."""
    task = asyncio.ensure_future(call)
    waiting_sessions = (
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
        " AND datname = current_database()"
    )
    while not await monitor.fetchval(waiting_sessions):
        await monitor.execute("SELECT pg_sleep(0.01)")
    return task


@pytest.mark.slow
async def test_a_single_statement_that_loses_a_deadlock_is_tried_again(
    store: PostgresStore, con: Any, monitor: Any
) -> None:
    lock_shard = "SELECT 1 FROM shard_loads WHERE shard = $1 FOR UPDATE"
    await store.report_loads({1: 1.0, 2: 1.0}, NOW)

    # The store locks shard 1 and waits for shard 2, and the other node does the reverse. The store
    # loses, because it checks for a deadlock after 1 s instead of 60 s.
    async with con.transaction():
        await con.execute("SET LOCAL deadlock_timeout = '60s'")
        await con.fetch(lock_shard, 2)
        reporting = await start_until_blocked(store.report_loads({1: 2.0, 2: 2.0}, NOW), monitor)
        await con.fetch(lock_shard, 1)
    await reporting

    assert await store.shard_loads() == {1: 2.0, 2: 2.0}


async def test_busy_timeout_zero_does_not_wait_for_locks(
    url: str, store: PostgresStore, con: Any
) -> None:
    impatient = await PostgresStore.open(url, busy_timeout_s=0)
    job = await add_job(store)

    # While the job is locked, a change fails.
    transaction = con.transaction()
    await transaction.start()
    await con.fetch("SELECT 1 FROM jobs WHERE id = $1 FOR UPDATE", job.id)
    with pytest.raises(StoreUnavailable, match="holds a lock"):
        await asyncio.wait_for(impatient.change_job(job, 1, NOW), timeout=3)

    # Without the lock, the same change of version 1 works.
    await transaction.rollback()
    changed = await impatient.change_job(job, 1, NOW)
    assert changed.version == 2
    await impatient.close()


# --- partitions ------------------------------------------------------------------------------


@pytest.fixture
async def old_run(store: PostgresStore, con: Any) -> Run:
    """A claimed run of 40 days ago. Its day has no partition, and the store won't create one."""
    job = await add_job(store)
    day = await con.fetchval(TODAY) - 40
    store._days._known.add(day)
    [answer] = await store.decide("n1", [decision(job, claims=(claim(day * DAY_US + 5),))], NOW)
    [run] = answer.runs
    return run


async def create_partitions_for(run: Run, con: Any) -> None:
    await con.fetch("SELECT make_day_2($1)", run.key.slot_us // DAY_US)


@pytest.mark.parametrize(
    "fields", [{}, {"failures": "count"}], ids=["plain result", "result that counts a failure"]
)
async def test_a_result_goes_into_a_partition_that_is_created_at_the_same_time(
    store: PostgresStore, con: Any, monitor: Any, old_run: Run, fields: dict[str, str]
) -> None:
    async with con.transaction():
        await create_partitions_for(old_run, con)
        finishing = await start_until_blocked(store.finish([end(old_run, **fields)], NOW), monitor)
    [answer] = await finishing

    assert answer.outcome == "stored"
    assert await con.fetchval("SELECT count(*) FROM ended_runs_rest") == 0
    stored = await store.get_run(old_run.key)
    assert stored.state == "succeeded"


async def test_output_is_stored_although_its_partition_is_created_at_the_same_time(
    store: PostgresStore, con: Any, monitor: Any, old_run: Run
) -> None:
    output = [chunk(old_run.key, offset=0, data=b"hi")]

    async with con.transaction():
        await create_partitions_for(old_run, con)
        appending = await start_until_blocked(store.append_output(output), monitor)
    await appending

    [stored] = await store.read_output(old_run.key, 1, 0, 9)
    assert stored.data == b"hi"


async def test_runs_are_stored_when_the_partition_of_their_day_cannot_be_created(
    store: PostgresStore, con: Any
) -> None:
    job = await add_job(store)
    slot = (await con.fetchval(TODAY) - 50) * DAY_US
    # From here on, creating a partition fails as on a full disk.
    await con.execute(
        "CREATE OR REPLACE FUNCTION make_day_2(p_day bigint) RETURNS void LANGUAGE plpgsql AS"
        " $$ BEGIN RAISE 'no room' USING ERRCODE = '53100'; END $$"
    )

    [decided] = await store.decide("n1", [decision(job, claims=(claim(slot),))], NOW)
    [finished] = await store.finish([end(decided.runs[0])], NOW)

    assert finished.outcome == "stored"
    assert await con.fetchval("SELECT slot_us FROM ended_runs_rest") == slot


# --- cancels, holds and deletions ------------------------------------------------------------


async def claim_the_slot_again(con: Any, *, token: int) -> None:
    """Replace the only run by a new row with the same key and another token."""
    await con.execute(f"UPDATE runs SET token = {token}")
    await con.execute("CREATE TEMP TABLE copied AS SELECT * FROM runs; DELETE FROM runs")
    await con.execute("INSERT INTO runs SELECT * FROM copied")


def start_run_after_next_read(store: PostgresStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next time that a cancel reads its run, start that run before the cancel can write."""
    get_run = ledger.get_run

    async def read_then_start(sql: Any, key: RunKey) -> Run:
        monkeypatch.setattr(ledger, "get_run", get_run)
        run = await get_run(sql, key)
        assert await store.mark_running([(run, NOW)]) == ["stored"]
        return run

    monkeypatch.setattr(ledger, "get_run", read_then_start)


async def test_a_cancel_only_flags_a_run_that_is_claimed_again_and_started_meanwhile(
    store: PostgresStore, con: Any, monitor: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ledger, "CANCEL_WAIT", "5s")  # so that the cancel outlasts our lock
    job = await add_job(store, cursor=NOW + 9 * SEC)
    first_claim = await claimed(store, job)

    # The cancel's first write finds the run replaced, and its second one finds the run started.
    async with con.transaction():
        await claim_the_slot_again(con, token=99)
        cancelling = await start_until_blocked(store.request_cancel(first_claim.key, NOW), monitor)
        start_run_after_next_read(store, monkeypatch)
    run = await cancelling

    assert run.state == "running"
    assert run.cancel_requested is True
    assert run.token == 99


async def claim_with_sql(con: Any, job_id: int, slot_us: int) -> None:
    """Claim a slot as ``store.decide`` does, but inside the open transaction of ``con``."""
    query = """
        SELECT won_jobs FROM decide_slots_fast(
            p_node => 'n1', p_now => $1, p_job_ids => ARRAY[$2::bigint], p_versions => '{1}',
            p_cursors => ARRAY[$3::bigint], p_next_cursors => ARRAY[$3::bigint + 1],
            p_slots => ARRAY[$3::bigint], p_dues => ARRAY[$3::bigint],
            p_causes => '{schedule}', p_max_active => '{null}'
        )
    """
    assert await con.fetchval(query, NOW, job_id, slot_us) == [job_id]


async def test_a_global_hold_waits_for_an_uncommitted_claim_and_refuses_new_ones(
    store: PostgresStore, con: Any, monitor: Any
) -> None:
    slot_us = NOW + 60 * SEC
    first_job, second_job = await add_jobs(store, new_job("a", cursor=slot_us), new_job("b"))

    async with con.transaction():
        # The hold can't see a claim that isn't committed yet, so it waits.
        await claim_with_sql(con, first_job.id, slot_us)
        holding = await start_until_blocked(store.add_hold(hold("all")), monitor)

        # No new claim passes the waiting hold.
        [answer] = await store.decide("n2", [decision(second_job)], NOW)
        assert answer.outcome == "stale"

    # After the commit, the hold is stored, and no job is due.
    await holding
    assert await store.due(NOW + 99 * SEC, 9) == []


async def test_a_slow_deletion_leaves_no_output_of_its_job(
    store: PostgresStore, con: Any, monitor: Any
) -> None:
    deleted, staying = await add_job(store, "deleted"), await add_job(store, "staying")
    runs = [await claimed(store, job) for job in (deleted, staying)]

    # This lock blocks the deletion after it has stopped new output, and before it deletes the job.
    async with con.transaction():
        await con.execute("LOCK TABLE holds IN EXCLUSIVE MODE")
        deleting = await start_until_blocked(store.delete_job(deleted.id), monitor)
        await store.append_output([chunk(run.key, 0, b"late") for run in runs])
    await deleting

    jobs_with_output = [row["job_id"] for row in await con.fetch("SELECT job_id FROM output")]
    assert jobs_with_output == [staying.id]
