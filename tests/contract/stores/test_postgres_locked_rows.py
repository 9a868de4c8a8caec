"""A session keeps one row locked, as psql can for a minute: only that job waits.

A verb that waited for it would raise StoreUnavailable after ``busy_timeout_s``.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from everbell.domain.errors import StoreUnavailable
from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.ports.store import Verdict
from everbell.stores.postgres import PostgresStore, connection
from everbell.stores.postgres.pool import Pool
from everbell.stores.postgres.queries import cluster
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql
from support.contracts.history import chunk
from support.contracts.making import (
    NOW,
    SEC,
    add_job,
    add_jobs,
    claimed,
    decision,
    end,
    new_job,
    new_run,
    node,
    unclaimed,
)


@pytest.fixture
async def store(url: str, request: pytest.FixtureRequest) -> AsyncIterator[PostgresStore]:
    busy_timeout_s = getattr(request, "param", 1.0)
    opened = await PostgresStore.open(url, connections=2, busy_timeout_s=busy_timeout_s)
    yield opened
    await opened.close()


@contextlib.asynccontextmanager
async def locked(con: Any, table: str, job: Job) -> AsyncIterator[None]:
    """Keep the job's row, or its runs, locked."""
    column = "id" if table == "jobs" else "job_id"
    async with con.transaction():
        found = await con.fetch(f"SELECT 1 FROM {table} WHERE {column} = $1 FOR UPDATE", job.id)
        assert found
        yield


async def three(store: PostgresStore, **values: Any) -> list[Job]:
    """Add three jobs; the one in the middle will be locked."""
    return await add_jobs(store, *(new_job(name, **values) for name in "abc"))


async def three_claims(store: PostgresStore) -> tuple[list[Job], list[Run]]:
    """Add three jobs, each with a claim."""
    jobs = await three(store)
    return jobs, [await claimed(store, job) for job in jobs]


@pytest.mark.parametrize("odd", [False, True])
async def test_slots_of_other_jobs_are_decided(store: PostgresStore, con: Any, odd: bool) -> None:
    jobs = await three(store)
    unclaimed_slots = (unclaimed(NOW - 1, "missed"),) if odd else ()
    given = [replace(decision(job), unclaimed_slots=unclaimed_slots) for job in jobs]
    async with locked(con, "jobs", jobs[1]):
        answers = await store.decide("n1", given, NOW)
        assert [it.outcome for it in answers] == ["done", "stale", "done"]
        assert await store.next_due_us() == NOW
        assert [job.id for job in await store.due(NOW, 9)] == [jobs[1].id]
    assert [it.outcome for it in await store.decide("n1", given, NOW)] == ["stale", "done", "stale"]


@pytest.mark.parametrize("table", ["jobs", "runs"])
@pytest.mark.parametrize("by_key", [False, True])
async def test_queued_runs_of_other_jobs_are_taken(
    store: PostgresStore, con: Any, table: str, by_key: bool
) -> None:
    jobs = await three(store, cursor=None)
    for job in jobs:
        await store.enqueue(new_run(job), NOW)
    keys = [new_run(job).key for job in jobs] if by_key else None
    async with locked(con, table, jobs[1]):
        taken = await store.take_queued("n1", NOW, 9, keys)
        assert [run.key.job_id for run in taken] == [jobs[0].id, jobs[2].id]
    assert [run.key.job_id for run in await store.take_queued("n1", NOW, 9, keys)] == [jobs[1].id]


async def test_runs_without_a_shared_limit_are_taken_while_limits_are_counted(
    store: PostgresStore, con: Any
) -> None:
    free = await add_job(store, "free", cursor=None)
    limited = await add_job(store, "limited", cursor=None, limits=("db",))
    for job in (limited, free):
        await store.enqueue(new_run(job), NOW)
    async with con.transaction():
        await con.fetch("SELECT 1 FROM counters WHERE name = 'limits' FOR UPDATE")
        assert [run.key.job_id for run in await store.take_queued("n1", NOW, 9)] == [free.id]
    assert [run.key.job_id for run in await store.take_queued("n1", NOW, 9)] == [limited.id]


KINDS: dict[str, dict[str, Any]] = {
    "succeeded": {"failures": "reset"},
    "failed": {"failures": "count", "state": "failed"},
    "retried": {"next_due_us": NOW + SEC, "state": "failed"},
    "not begun": {"started_us": None, "state": "cancelled"},
}


@pytest.mark.parametrize("table", ["jobs", "runs"])
@pytest.mark.parametrize("kind", KINDS)
async def test_ends_of_other_jobs_are_stored(
    store: PostgresStore, con: Any, table: str, kind: str
) -> None:
    jobs, runs = await three_claims(store)
    await con.execute("UPDATE jobs SET failures = 1")
    ends = [end(run, **KINDS[kind]) for run in runs]
    async with locked(con, table, jobs[1]):
        answers = await store.finish(ends, NOW)
        # To end a run, its job is needed only if its count of failures changes.
        needless = table == "jobs" and kind == "retried"
        busy = "stored" if needless else "busy"
        assert [it.outcome for it in answers] == ["stored", busy, "stored"]
        assert (await store.get_run(runs[1].key) == runs[1]) is not needless
    again = await store.finish(ends, NOW)
    assert [it.outcome for it in again] == ["stored"] * 3
    assert again[0] == answers[0]
    failures = {"succeeded": 0, "failed": 2}.get(kind, 1)
    assert [(await store.get_job(job.id)).failures for job in jobs] == [failures] * 3


async def test_an_end_waits_for_the_job_that_follows(store: PostgresStore, con: Any) -> None:
    jobs, runs = await three_claims(store)
    follower = replace(new_run(jobs[1], "then1"), trigger="chain")
    chained_end = replace(end(runs[0]), then=(follower,))
    async with locked(con, "jobs", jobs[1]):
        assert [it.outcome for it in await store.finish([chained_end], NOW)] == ["busy"]
        assert await store.get_run(runs[0].key) == runs[0]
    assert [it.outcome for it in await store.finish([chained_end], NOW)] == ["stored"]
    assert (await store.get_run(follower.key)).state == "queued"


async def keys_of(call: Any) -> Sequence[RunKey]:
    """Return the answer of a call."""
    found: Sequence[RunKey] = await call
    return found


@pytest.mark.parametrize("table", ["jobs", "runs"])
async def test_claims_of_other_jobs_are_handed_back(
    store: PostgresStore, con: Any, table: str
) -> None:
    jobs, runs = await three_claims(store)
    async with locked(con, table, jobs[1]):
        assert await store.hand_back(runs, NOW) == [runs[1].key]
        assert [(await store.get_run(run.key)).state for run in runs] == [
            "queued",
            "claimed",
            "queued",
        ]
    assert await store.hand_back(runs, NOW) == []


@pytest.mark.parametrize("table", ["jobs", "runs"])
async def test_runs_of_other_jobs_are_recovered(store: PostgresStore, con: Any, table: str) -> None:
    jobs, runs = await three_claims(store)
    verdicts = [
        Verdict(run=run, state=state, reason="dead")
        for run, state in zip(runs, ("lost", "queued", "queued"), strict=True)
    ]
    async with locked(con, table, jobs[1]):
        before = await store.change_counter()
        assert await store.recover(verdicts, NOW) == 2
        assert await store.change_counter() > before
    assert await store.recover(verdicts, NOW) == 1


async def test_starts_of_other_jobs_are_stored(store: PostgresStore, con: Any) -> None:
    jobs, runs = await three_claims(store)
    started = [(run, NOW + 1) for run in runs]
    async with locked(con, "jobs", jobs[0]), locked(con, "runs", jobs[1]):
        assert await store.mark_running(started, NOW) == ["stored", "busy", "stored"]
    assert await store.mark_running(started, NOW) == ["stored"] * 3


async def test_output_heartbeats_and_looks_wait_for_no_job(store: PostgresStore, con: Any) -> None:
    jobs, runs = await three_claims(store)
    async with locked(con, "jobs", jobs[1]), locked(con, "runs", jobs[1]):
        await store.append_output([chunk(run.key, 0, b"hi") for run in runs])
        assert [len(await store.read_output(run.key, 1, 0, 9)) for run in runs] == [1, 1, 1]
        assert (await store.heartbeat(node())).accepted
        await store.change_counter()
        assert await store.cancel_flags("n1") == []
        assert len(await store.still_claimed([(run.key, run.token) for run in runs])) == 3


@contextlib.asynccontextmanager
async def locked_node(con: Any, name: str) -> AsyncIterator[None]:
    """Keep the row of a node locked."""
    async with con.transaction():
        assert await con.fetch("SELECT 1 FROM nodes WHERE id = $1 FOR UPDATE", name)
        yield


@pytest.mark.parametrize("store", [60.0], indirect=True)  # waiting for the lock would time out
async def test_a_node_whose_row_is_locked_keeps_its_lease_and_its_runs(
    store: PostgresStore, con: Any
) -> None:
    await store.heartbeat(node("n1"))
    run = await claimed(store, await add_job(store))
    later = NOW + 10 * SEC
    async with locked_node(con, "n1"), asyncio.timeout(20):
        renewed = node("n1", heartbeat_us=later, lease=later + 10 * SEC)
        assert (await store.heartbeat(renewed)).accepted
        assert [it.lease_until_us for it in await store.list_nodes()] == [later + 10 * SEC]
        assert await store.declare_dead(later + 5 * SEC) == []
        assert await store.orphans(later + 5 * SEC, 9) == []
        assert await store.orphans(later + 11 * SEC, 9) == [run]
    assert await store.declare_dead(later + 5 * SEC) == []
    assert await store.declare_dead(later + 11 * SEC) == ["n1"]
    assert not (await store.heartbeat(renewed)).accepted


@pytest.mark.parametrize("store", [60.0], indirect=True)  # waiting for the lock would time out
async def test_others_are_declared_dead_while_the_row_of_a_node_is_locked(
    store: PostgresStore, con: Any
) -> None:
    for name in ("n1", "n2", "n3"):
        await store.heartbeat(node(name))
    async with locked_node(con, "n2"), asyncio.timeout(20):
        assert await store.declare_dead(NOW + 11 * SEC) == ["n1", "n3"]
    assert await store.declare_dead(NOW + 11 * SEC) == ["n2"]


@pytest.mark.parametrize("store", [60.0], indirect=True)  # the heartbeat waits for the commit
async def test_a_node_does_not_renew_its_lease_while_it_is_declared_dead(
    store: PostgresStore, con: Any
) -> None:
    """The row is locked by the very statement that declares the node dead."""
    await store.heartbeat(node("n1"))
    async with con.transaction():
        assert await cluster.declare_dead(PostgresSql(con), NOW + 11 * SEC, ()) == ["n1"]
        beat = asyncio.create_task(store.heartbeat(node("n1", lease=NOW + 20 * SEC)))
        await asyncio.sleep(0.1)
    assert not (await beat).accepted


async def test_a_run_that_stays_locked_is_not_cancelled(store: PostgresStore, con: Any) -> None:
    jobs, runs = await three_claims(store)
    async with locked(con, "runs", jobs[1]):
        with pytest.raises(StoreUnavailable, match="holds a lock"):
            await store.request_cancel(runs[1].key, NOW)
        assert (await store.request_cancel(runs[0].key, NOW)).cancel_requested


async def test_the_server_undoes_the_change_of_a_node_that_stops_in_the_middle(
    store: PostgresStore, url: str, con: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node does not try it again when it continues: it would happen at a time long over."""
    monkeypatch.setitem(connection._SESSION, "idle_in_transaction_session_timeout", "20")
    pool = Pool(connection.Target(url), 1)
    idle = "SELECT 1 FROM pg_stat_activity WHERE state = 'idle in transaction'"

    async def change(sql: PostgresSql) -> None:
        await sql.change("INSERT INTO meta VALUES ('a', 'b')")
        while await con.fetchval(idle):
            pass
        await sql.change("INSERT INTO meta VALUES ('c', 'd')")

    with pytest.raises(StoreUnavailable):
        await Session(pool).write(change)
    assert await con.fetchval("SELECT count(*) FROM meta WHERE key IN ('a', 'c')") == 0
    await pool.close()
