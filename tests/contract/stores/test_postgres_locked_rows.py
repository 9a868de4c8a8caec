"""A session keeps one row locked, as psql can for a minute: only that job waits.

`con` is that session. Most tests add the jobs a, b and c, and lock the row of b in `jobs` or its
rows in `runs`. The store's answers are in the order a, b, c. A call that waited for the lock would
raise StoreUnavailable after `busy_timeout_s`. Time is only an argument, and begins at `NOW`.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from everbell.domain.errors import StoreUnavailable
from everbell.domain.job import Job
from everbell.domain.run import Run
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

LIMIT = 9
"""More than any call here can return."""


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


async def three_jobs(store: PostgresStore, **values: Any) -> list[Job]:
    """Add the jobs a, b and c. They are due at NOW, unless ``cursor`` is None."""
    return await add_jobs(store, *(new_job(name, **values) for name in "abc"))


async def three_claims(store: PostgresStore) -> tuple[Job, list[Run]]:
    """Add the jobs a, b and c, and let the node n1 claim a run of each. Return b and the runs."""
    a, b, c = await three_jobs(store)
    return b, [await claimed(store, job) for job in (a, b, c)]


def outcomes(answers: Sequence[Any]) -> list[str]:
    return [answer.outcome for answer in answers]


def job_ids(runs: Sequence[Run]) -> list[int]:
    return [run.key.job_id for run in runs]


async def failure_counts(store: PostgresStore, runs: Sequence[Run]) -> list[int]:
    """Return the stored number of failures in a row for the job of each run."""
    return [(await store.get_job(job_id)).failures for job_id in job_ids(runs)]


@pytest.mark.parametrize(
    "unclaimed_slots",
    [
        pytest.param((), id="only a claim: the store's fast path"),
        pytest.param((unclaimed(NOW - 1, "missed"),), id="also a missed slot: its full path"),
    ],
)
async def test_slots_of_other_jobs_are_decided(
    store: PostgresStore, con: Any, unclaimed_slots: tuple[Any, ...]
) -> None:
    a, b, c = await three_jobs(store)
    decisions = [replace(decision(job), unclaimed_slots=unclaimed_slots) for job in (a, b, c)]

    async with locked(con, "jobs", b):
        while_locked = await store.decide("n1", decisions, NOW)
        next_due_us = await store.next_due_us()
        still_due = [job.id for job in await store.due(NOW, LIMIT)]
    afterwards = await store.decide("n1", decisions, NOW)

    assert outcomes(while_locked) == ["done", "stale", "done"]
    assert next_due_us == NOW
    assert still_due == [b.id]
    assert outcomes(afterwards) == ["stale", "done", "stale"]


@pytest.mark.parametrize("table", ["jobs", "runs"])
@pytest.mark.parametrize("by_key", [False, True], ids=["any run", "runs by key"])
async def test_queued_runs_of_other_jobs_are_taken(
    store: PostgresStore, con: Any, table: str, by_key: bool
) -> None:
    a, b, c = await three_jobs(store, cursor=None)
    for job in (a, b, c):
        await store.enqueue(new_run(job), NOW)
    keys = [new_run(job).key for job in (a, b, c)] if by_key else None

    async with locked(con, table, b):
        while_locked = await store.take_queued("n1", NOW, LIMIT, keys)
    afterwards = await store.take_queued("n1", NOW, LIMIT, keys)

    assert job_ids(while_locked) == [a.id, c.id]
    assert job_ids(afterwards) == [b.id]


async def test_runs_without_a_shared_limit_are_taken_while_limits_are_counted(
    store: PostgresStore, con: Any
) -> None:
    free = await add_job(store, "free", cursor=None)
    limited = await add_job(store, "limited", cursor=None, limits=("db",))
    for job in (limited, free):
        await store.enqueue(new_run(job), NOW)

    async with con.transaction():
        await con.fetch("SELECT 1 FROM counters WHERE name = 'limits' FOR UPDATE")
        while_locked = await store.take_queued("n1", NOW, LIMIT)
    afterwards = await store.take_queued("n1", NOW, LIMIT)

    assert job_ids(while_locked) == [free.id]
    assert job_ids(afterwards) == [limited.id]


SUCCEEDED = {"failures": "reset"}
FAILED = {"failures": "count", "state": "failed"}
RETRIED = {"next_due_us": NOW + SEC, "state": "failed"}
NOT_BEGUN = {"started_us": None, "state": "cancelled"}


@pytest.mark.parametrize(
    ("table", "result", "failures_afterwards"),
    [
        pytest.param("jobs", SUCCEEDED, 0, id="job locked, succeeded"),
        pytest.param("jobs", FAILED, 2, id="job locked, failed"),
        pytest.param("jobs", NOT_BEGUN, 1, id="job locked, not begun"),
        pytest.param("runs", SUCCEEDED, 0, id="run locked, succeeded"),
        pytest.param("runs", FAILED, 2, id="run locked, failed"),
        pytest.param("runs", NOT_BEGUN, 1, id="run locked, not begun"),
        pytest.param("runs", RETRIED, 1, id="run locked, retried"),
    ],
)
async def test_ends_of_other_jobs_are_stored(
    store: PostgresStore, con: Any, table: str, result: dict[str, Any], failures_afterwards: int
) -> None:
    b, runs = await three_claims(store)
    _, run_b, _ = runs
    await con.execute("UPDATE jobs SET failures = 1")
    ends = [end(run, **result) for run in runs]

    async with locked(con, table, b):
        while_locked = await store.finish(ends, NOW)
        run_b_while_locked = await store.get_run(run_b.key)
    repeated = await store.finish(ends, NOW)

    assert outcomes(while_locked) == ["stored", "busy", "stored"]
    assert run_b_while_locked == run_b
    assert outcomes(repeated) == ["stored", "stored", "stored"]
    assert repeated[0] == while_locked[0]
    assert await failure_counts(store, runs) == [failures_afterwards] * 3


async def test_a_retry_is_stored_even_if_its_job_is_locked(store: PostgresStore, con: Any) -> None:
    b, runs = await three_claims(store)
    _, run_b, _ = runs
    await con.execute("UPDATE jobs SET failures = 1")
    ends = [end(run, **RETRIED) for run in runs]

    async with locked(con, "jobs", b):
        while_locked = await store.finish(ends, NOW)
        run_b_while_locked = await store.get_run(run_b.key)
    repeated = await store.finish(ends, NOW)

    assert outcomes(while_locked) == ["stored", "stored", "stored"]
    assert run_b_while_locked != run_b
    assert outcomes(repeated) == ["stored", "stored", "stored"]
    assert repeated[0] == while_locked[0]
    assert await failure_counts(store, runs) == [1, 1, 1]


async def test_an_end_waits_for_the_job_that_follows(store: PostgresStore, con: Any) -> None:
    b, (run_a, _, _) = await three_claims(store)
    follower = replace(new_run(b, "then1"), trigger="chain")
    chained_end = replace(end(run_a), then=(follower,))

    async with locked(con, "jobs", b):
        assert outcomes(await store.finish([chained_end], NOW)) == ["busy"]
        assert await store.get_run(run_a.key) == run_a

    assert outcomes(await store.finish([chained_end], NOW)) == ["stored"]
    assert (await store.get_run(follower.key)).state == "queued"


@pytest.mark.parametrize("table", ["jobs", "runs"])
async def test_claims_of_other_jobs_are_handed_back(
    store: PostgresStore, con: Any, table: str
) -> None:
    b, runs = await three_claims(store)
    _, run_b, _ = runs

    async with locked(con, table, b):
        left_while_locked = await store.hand_back(runs, NOW)
        states = [(await store.get_run(run.key)).state for run in runs]
    left_afterwards = await store.hand_back(runs, NOW)

    assert left_while_locked == [run_b.key]
    assert states == ["queued", "claimed", "queued"]
    assert left_afterwards == []


@pytest.mark.parametrize("table", ["jobs", "runs"])
async def test_runs_of_other_jobs_are_recovered(store: PostgresStore, con: Any, table: str) -> None:
    b, (run_a, run_b, run_c) = await three_claims(store)
    verdicts = [
        Verdict(run=run_a, state="lost", reason="dead"),
        Verdict(run=run_b, state="queued", reason="dead"),
        Verdict(run=run_c, state="queued", reason="dead"),
    ]

    async with locked(con, table, b):
        before = await store.change_counter()
        assert await store.recover(verdicts, NOW) == 2  # the runs of a and c
        assert await store.change_counter() > before

    assert await store.recover(verdicts, NOW) == 1  # the run of b


async def test_a_start_waits_for_its_locked_run_but_not_for_its_locked_job(
    store: PostgresStore, con: Any
) -> None:
    a, b, c = await three_jobs(store)
    starts = [(await claimed(store, job), NOW + 1) for job in (a, b, c)]

    async with locked(con, "jobs", a), locked(con, "runs", b):
        while_locked = await store.mark_running(starts)
    afterwards = await store.mark_running(starts)

    assert while_locked == ["stored", "busy", "stored"]
    assert afterwards == ["stored", "stored", "stored"]


async def test_output_heartbeats_and_polls_wait_for_no_job(store: PostgresStore, con: Any) -> None:
    b, runs = await three_claims(store)
    claims = [(run.key, run.token) for run in runs]

    async with locked(con, "jobs", b), locked(con, "runs", b):
        await store.append_output([chunk(run.key, offset=0, data=b"hi") for run in runs])
        for run in runs:
            chunks = await store.read_output(run.key, attempt=1, offset=0, limit_bytes=LIMIT)
            assert len(chunks) == 1

        assert (await store.heartbeat(node())).accepted

        await store.change_counter()
        assert await store.cancel_flags("n1") == []
        assert len(await store.still_claimed(claims)) == 3


def second(number: int) -> int:
    """Return the time that many seconds after NOW."""
    return NOW + number * SEC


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
    await store.heartbeat(node("n1", lease=second(10)))
    run = await claimed(store, await add_job(store))
    renewed = node("n1", heartbeat_us=second(10), lease=second(20))

    async with locked_node(con, "n1"), asyncio.timeout(20):
        # Despite the lock, the node extends its lease from second 10 to second 20.
        assert (await store.heartbeat(renewed)).accepted
        [listed] = await store.list_nodes()
        assert listed.lease_until_us == second(20)

        # It keeps its run until the new lease expires.
        assert await store.declare_dead(second(15)) == []
        assert await store.orphans(second(15), LIMIT) == []
        assert await store.orphans(second(21), LIMIT) == [run]

    # The new lease still applies after the lock is released.
    assert await store.declare_dead(second(15)) == []
    assert await store.declare_dead(second(21)) == ["n1"]
    assert not (await store.heartbeat(renewed)).accepted


@pytest.mark.parametrize("store", [60.0], indirect=True)  # waiting for the lock would time out
async def test_others_are_declared_dead_while_the_row_of_a_node_is_locked(
    store: PostgresStore, con: Any
) -> None:
    for name in ("n1", "n2", "n3"):
        await store.heartbeat(node(name, lease=second(10)))

    async with locked_node(con, "n2"), asyncio.timeout(20):
        assert await store.declare_dead(second(11)) == ["n1", "n3"]

    assert await store.declare_dead(second(11)) == ["n2"]


@pytest.mark.parametrize("store", [60.0], indirect=True)  # the heartbeat waits for the commit
async def test_a_node_does_not_renew_its_lease_while_it_is_declared_dead(
    store: PostgresStore, con: Any
) -> None:
    """The row is locked by the very statement that declares the node dead."""
    await store.heartbeat(node("n1", lease=second(10)))

    async with con.transaction():
        assert await cluster.declare_dead(PostgresSql(con), second(11), vanished=()) == ["n1"]
        heartbeat = asyncio.create_task(store.heartbeat(node("n1", lease=second(20))))
        await asyncio.sleep(0.1)

    assert not (await heartbeat).accepted


async def test_a_run_that_stays_locked_is_not_cancelled(store: PostgresStore, con: Any) -> None:
    b, (run_a, run_b, _) = await three_claims(store)

    async with locked(con, "runs", b):
        with pytest.raises(StoreUnavailable, match="holds a lock"):
            await store.request_cancel(run_b.key, NOW)

        assert (await store.request_cancel(run_a.key, NOW)).cancel_requested


async def test_the_server_undoes_the_change_of_a_node_that_stops_in_the_middle(
    store: PostgresStore, url: str, con: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node doesn't retry the change when it continues, because it would be out of date."""
    monkeypatch.setitem(connection._SESSION, "idle_in_transaction_session_timeout", "20")  # ms
    pool = Pool(connection.Target(url), 1)
    idle = "SELECT 1 FROM pg_stat_activity WHERE state = 'idle in transaction'"

    async def change(sql: PostgresSql) -> None:
        await sql.change("INSERT INTO meta VALUES ('a', 'b')")
        while await con.fetchval(idle):  # until the server has ended this session
            pass
        await sql.change("INSERT INTO meta VALUES ('c', 'd')")

    with pytest.raises(StoreUnavailable):
        await Session(pool).write(change)

    assert await con.fetchval("SELECT count(*) FROM meta WHERE key IN ('a', 'c')") == 0
    await pool.close()
