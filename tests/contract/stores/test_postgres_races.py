"""Moments in which two transactions meet: each is held open here, so that they surely do."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import asyncpg
import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.domain.run import RunKey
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
async def watch(url: str) -> AsyncIterator[Any]:
    opened = await asyncpg.connect(url, server_settings={"search_path": "everbell"})
    yield opened
    await opened.close()


async def waits(watch: Any) -> None:
    """Return when a session waits for a lock."""
    query = (
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
        " AND datname = current_database()"
    )
    while not await watch.fetchval(query):
        await watch.execute("SELECT pg_sleep(0.01)")


@pytest.mark.slow
async def test_a_single_statement_that_loses_a_deadlock_is_tried_again(
    store: PostgresStore, con: Any, watch: Any
) -> None:
    lock = "SELECT 1 FROM shard_loads WHERE shard = $1 FOR UPDATE"
    await store.report_loads({1: 1.0, 2: 1.0}, NOW)
    transaction = con.transaction()
    await transaction.start()
    await con.execute("SET LOCAL deadlock_timeout = '60s'")
    await con.fetch(lock, 2)
    call = asyncio.ensure_future(store.report_loads({1: 2.0, 2: 2.0}, NOW))
    await waits(watch)
    await con.fetch(lock, 1)  # the other one loses the deadlock after a second
    await transaction.commit()
    await call
    assert await store.shard_loads() == {1: 2.0, 2: 2.0}


@pytest.mark.parametrize("verb", ["finish", "finish_long", "append_output"])
async def test_a_day_that_is_made_meanwhile_takes_what_was_on_its_way_to_the_rest(
    store: PostgresStore, con: Any, watch: Any, verb: str
) -> None:
    job = await add_job(store)
    day = await con.fetchval(TODAY) - 40
    slot = day * DAY_US + 5
    # As if creating the partition had been given up: no call fails.
    store._days._known.add(day)
    [answer] = await store.decide("n1", [decision(job, claims=(claim(slot),))], NOW)
    [run] = answer.runs
    transaction = con.transaction()
    await transaction.start()
    await con.fetch("SELECT make_day_2($1)", day)
    calls: dict[str, Callable[[], Awaitable[Any]]] = {
        "finish": lambda: store.finish([end(run)], NOW),
        "finish_long": lambda: store.finish([end(run, failures="count")], NOW),
        "append_output": lambda: store.append_output([chunk(run.key, 0, b"hi")]),
    }
    call = asyncio.ensure_future(calls[verb]())
    await waits(watch)
    await transaction.commit()
    results = await call
    if verb == "append_output":
        assert [it.data for it in await store.read_output(run.key, 1, 0, 9)] == [b"hi"]
    else:
        assert [it.outcome for it in results] == ["stored"]
        assert await con.fetchval("SELECT count(*) FROM ended_runs_rest") == 0
        assert (await store.get_run(run.key)).state == "succeeded"


async def test_runs_are_stored_when_the_partition_of_their_day_cannot_be_created(
    store: PostgresStore, con: Any
) -> None:
    job = await add_job(store)
    slot = (await con.fetchval(TODAY) - 50) * DAY_US
    await con.execute(
        "CREATE OR REPLACE FUNCTION make_day_2(p_day bigint) RETURNS void LANGUAGE plpgsql AS"
        " $$ BEGIN RAISE 'no room' USING ERRCODE = '53100'; END $$"
    )
    [answer] = await store.decide("n1", [decision(job, claims=(claim(slot),))], NOW)
    [ended] = await store.finish([end(answer.runs[0])], NOW)
    assert ended.outcome == "stored"
    assert await con.fetchval("SELECT slot_us FROM ended_runs_rest") == slot


async def test_busy_timeout_zero_does_not_wait_for_locks(
    url: str, store: PostgresStore, con: Any
) -> None:
    impatient = await PostgresStore.open(url, busy_timeout_s=0)
    job = await add_job(store)
    holder = con.transaction()
    await holder.start()
    await con.fetch("SELECT 1 FROM jobs WHERE id = $1 FOR UPDATE", job.id)
    with pytest.raises(StoreUnavailable, match="holds a lock"):
        await asyncio.wait_for(impatient.change_job(job, 1, NOW), 3)
    await holder.rollback()
    assert (await impatient.change_job(job, 1, NOW)).version == 2
    await impatient.close()


async def test_a_late_cancel_does_not_end_the_started_run_of_a_slot_decided_again(
    store: PostgresStore, con: Any, watch: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ledger, "CANCEL_WAIT", "5s")
    job = await add_job(store, cursor=NOW + 9 * SEC)
    first = await claimed(store, job)
    holder = con.transaction()
    await holder.start()
    await con.execute("UPDATE runs SET token = 99")
    await con.execute("CREATE TEMP TABLE copied AS SELECT * FROM runs; DELETE FROM runs")
    await con.execute("INSERT INTO runs SELECT * FROM copied")
    asked = asyncio.create_task(store.request_cancel(first.key, NOW))
    await waits(watch)
    read = ledger.get_run

    async def then_started(sql: Any, key: RunKey) -> Any:
        monkeypatch.setattr(ledger, "get_run", read)
        run = await read(sql, key)
        assert await store.mark_running([(run, NOW)], NOW) == ["stored"]
        return run

    monkeypatch.setattr(ledger, "get_run", then_started)
    await holder.commit()
    run = await asked
    assert run.state == "running"
    assert run.cancel_requested is True
    assert run.token == 99


async def test_a_hold_of_everything_waits_for_the_claims_that_it_meets(
    store: PostgresStore, con: Any, watch: Any
) -> None:
    """A claim that is not committed yet is not seen by the hold, which therefore waits for it."""
    jobs = await add_jobs(store, new_job("a", cursor=NOW + 60 * SEC), new_job("b"))
    transaction = con.transaction()
    await transaction.start()
    late = (
        "SELECT won_jobs FROM decide_slots_fast('n1', $1, ARRAY[$2::bigint], '{1}',"
        " ARRAY[$3::bigint], ARRAY[$3::bigint + 1], ARRAY[$3::bigint], ARRAY[$3::bigint],"
        " '{schedule}', '{null}')"
    )
    assert await con.fetchval(late, NOW, jobs[0].id, NOW + 60 * SEC) == [jobs[0].id]
    holding = asyncio.create_task(store.add_hold(hold()))
    await waits(watch)
    answers = await store.decide("n2", [decision(jobs[1])], NOW)
    assert [it.outcome for it in answers] == ["stale"], "no claim passes a hold that waits"
    await transaction.commit()
    await holding
    assert await store.due(NOW + 99 * SEC, 9) == []


async def test_a_slow_deletion_leaves_no_output_of_its_job(
    store: PostgresStore, con: Any, watch: Any
) -> None:
    deleted, staying = await add_job(store, "deleted"), await add_job(store, "staying")
    runs = [await claimed(store, job) for job in (deleted, staying)]
    async with con.transaction():
        # The deletion stops here, after it has stopped new output, and before it deletes the job.
        await con.execute("LOCK TABLE holds IN EXCLUSIVE MODE")
        deletion = asyncio.create_task(store.delete_job(deleted.id))
        await waits(watch)
        await store.append_output([chunk(run.key, 0, b"late") for run in runs])
    await deletion
    assert [row[0] for row in await con.fetch("SELECT job_id FROM output")] == [staying.id]
