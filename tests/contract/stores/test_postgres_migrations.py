"""A database of the first schema version is migrated, also while other sessions use it."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import asyncpg
import pytest

from everbell.domain.database.stored import decode, encode, outline
from everbell.domain.job import Definition, HttpAction
from everbell.domain.run import RunKey
from everbell.ports.store import Page, RunFilter
from everbell.stores.postgres import PostgresStore, schema
from everbell.stores.postgres.queries import days
from everbell.stores.postgres.queries.days import DAY_US
from support.callers.cli import everbell
from support.contracts.making import (
    NOW,
    SEC,
    add_jobs,
    claim,
    decision,
    hold,
    new_job,
)
from support.servers.postgres_server import PostgresServer

Opener = Callable[[], Awaitable[PostgresStore]]
JOBS = 40
PERIOD_VERSIONS = 59
"""The migration that adds ``run_links.period_version``."""
ROWS = f"""
INSERT INTO projects VALUES (1, 'p', 'p', '', {NOW}, {NOW});
INSERT INTO jobs (id, project_id, version, enabled, max_active, next_slot_us, created_us,
    updated_us) SELECT n, 1, 1, true, 1, {NOW}, {NOW}, {NOW} FROM generate_series(1, {JOBS}) n;
INSERT INTO definitions SELECT n, 1, 'u' || n, 'j' || n, 'j' || n,
    '{{"name":"j","action":{{"type":"command","argv":["true"]}}}}'
    FROM generate_series(1, {JOBS}) n;
INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, due_us, token)
    SELECT {NOW} - n::bigint * {SEC * 150}, 1 + n % {JOBS}, '', 1, 1,
        CASE WHEN n % 500 = 0 THEN 'running' WHEN n % 500 = 1 THEN 'queued' ELSE 'succeeded' END,
        'schedule', {NOW}, n FROM generate_series(1, 12000) n;
INSERT INTO attempts SELECT slot_us, job_id, '', 1, 1, 'n', 'failed', NULL, NULL, NULL, ''
    FROM runs WHERE token % 10 = 0;
INSERT INTO output SELECT slot_us, job_id, '', 1, 0, 'stdout', slot_us, 'said' FROM runs
    WHERE token % 10 = 0;
INSERT INTO output VALUES ({NOW} + 9000 * {DAY_US}, 1, '', 1, 0, 'stdout', 0, 'far ahead');
"""
FIRST = schema.migrations()[0][1]


@pytest.fixture
async def old(postgres_server: PostgresServer) -> str:
    """The address of a database of schema version 1 that has been in use."""
    name = postgres_server.new_database()
    postgres_server.sql(
        "SET search_path = everbell; CREATE SCHEMA everbell;"
        " CREATE TABLE schema_version (number bigint PRIMARY KEY);"
        f" INSERT INTO schema_version VALUES (1); {FIRST}; {ROWS}",
        name,
    )
    return postgres_server.url(name)


@pytest.fixture
async def con(old: str) -> AsyncIterator[Any]:
    opened = await asyncpg.connect(old, server_settings={"search_path": "everbell"})
    yield opened
    await opened.close()


@pytest.fixture
async def other(old: str) -> AsyncIterator[Any]:
    opened = await asyncpg.connect(old, server_settings={"search_path": "everbell"})
    yield opened
    await opened.close()


@pytest.fixture
async def open_store(old: str) -> AsyncIterator[Opener]:
    """Open stores that are closed when the test ends, even if it fails."""
    async with contextlib.AsyncExitStack() as stack:

        async def opened() -> PostgresStore:
            store = await PostgresStore.open(old)
            stack.push_async_callback(store.close)
            return store

        yield opened


@pytest.mark.parametrize("years_ago", [False, True])
async def test_what_was_there_is_there_and_moves_to_its_day(
    open_store: Opener, con: Any, monkeypatch: pytest.MonkeyPatch, years_ago: bool
) -> None:
    if years_ago:  # the database stood still since: its days are too old for partitions
        monkeypatch.setattr(days, "NEAR", 0)
    before = await con.fetch("SELECT * FROM runs ORDER BY slot_us, job_id, trigger_id")
    store = await open_store()
    for turn in range(2):
        columns = ", ".join(before[0].keys())
        ledger = f"SELECT {columns} FROM ledger ORDER BY slot_us, job_id, trigger_id"
        assert await con.fetch(ledger) == before, turn
        key = RunKey(NOW - 500 * 150 * SEC, 21)
        assert (await store.get_run(key)).state == "running"
        assert len(await store.attempts(key)) == 1
        assert [it.data for it in await store.read_output(key, 1, 0, 99)] == [b"said"]
        far = RunKey(NOW + 9000 * DAY_US, 1)
        assert [it.data for it in await store.read_output(far, 1, 0, 99)] == [b"far ahead"]
        # Nothing is as old as this, so nothing is forgotten; but what is over moves.
        assert await store.purge(0, 100) == 0
    left = await con.fetch("SELECT DISTINCT state FROM runs")
    assert sorted(row[0] for row in left) == ["queued", "running"]
    rest = await con.fetchval("SELECT count(*) FROM ended_runs_rest")
    assert rest == (await con.fetchval("SELECT count(*) FROM ended_runs") if years_ago else 0)
    gone = await store.purge(NOW - 10 * DAY_US, 2000)
    long_ago = sum(row["slot_us"] < NOW - 10 * DAY_US for row in before)
    kept = "SELECT count(*) FROM ledger WHERE slot_us < $1"
    assert gone + await con.fetchval(kept, NOW - 10 * DAY_US) == long_ago


async def test_the_choice_of_a_release_from_before_the_update_still_counts(
    open_store: Opener, con: Any
) -> None:
    await con.execute(
        "UPDATE jobs SET release_policy = 'each', release_until_us = next_slot_us + id - 1"
        " WHERE id < 3"
    )
    store = await open_store()
    due = await store.due(NOW, 3)
    assert [[(one.choice, one.until_us) for one in job.releases] for job in due] == [
        [],
        [("each", NOW + 1)],
        [],
    ]


async def test_credentials_of_all_projects_keep_what_they_could_do(
    con: Any, open_store: Opener
) -> None:
    await con.execute(
        "INSERT INTO credentials SELECT n, 'u' || n, 'c' || n, 'k' || n, 'h', 'read write', p, 1,"
        " NULL, false, '', 0 FROM (VALUES (1, NULL), (2, 1)) AS made (n, p)"
    )
    store = await open_store()
    found, _ = await store.list_credentials(Page(limit=10))
    assert [one.scopes for one in found] == [("read", "write", "exec"), ("read", "write")]


async def test_migrations_do_not_lock_jobs_and_runs_together(old: str, con: Any) -> None:
    """Nodes write to both in one transaction: each would wait for the other."""
    for number, sql in schema.migrations()[1:]:
        async with con.transaction():
            await con.execute(sql)
            locked = await con.fetch(
                "SELECT relation FROM pg_locks WHERE pid = pg_backend_pid()"
                " AND relation IN ('jobs'::regclass, 'runs'::regclass) AND mode NOT IN"
                " ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock')"
            )
        assert len({row[0] for row in locked}) < 2, number


async def test_who_reads_for_long_is_waited_for_and_lets_others_pass(
    open_store: Opener, con: Any, other: Any
) -> None:
    transaction = other.transaction()
    await transaction.start()
    await other.fetch("SELECT count(*) FROM attempts")
    opening = asyncio.create_task(open_store())
    longest = 0.0
    loop = asyncio.get_running_loop()
    begin = loop.time()
    while loop.time() - begin < 2.5:
        before = loop.time()
        await con.execute("UPDATE attempts SET node = 'm' WHERE slot_us = $1", NOW)
        longest = max(longest, loop.time() - before)
    assert not opening.done()
    assert longest < schema.LOCK_S + 1
    await transaction.rollback()
    store = await opening
    assert len(await store.list_runs(RunFilter(), 10)) == 10


async def test_a_slot_that_ended_is_not_decided_again(open_store: Opener, con: Any) -> None:
    store = await open_store()
    await store.purge(0, 10)
    job_id, slot = await con.fetchrow("SELECT job_id, slot_us FROM ended_runs LIMIT 1")
    await con.execute("UPDATE jobs SET next_slot_us = $2 WHERE id = $1", job_id, slot)
    job = await store.get_job(job_id)
    # Alone, and with others: the short way is not taken, and the long one finds the row.
    [answer] = await store.decide("n1", [decision(job, claims=(claim(slot, None),))], NOW)
    assert answer.outcome == "done"
    assert answer.runs == ()
    assert (await store.get_run(RunKey(slot, job_id))).state == "succeeded"


async def test_earlier_versions_of_jobs_lose_what_targets_were_handed(old: str, con: Any) -> None:
    action = HttpAction(url="http://a/", headers={"x": "marlin"})
    was = Definition(name="j", schedule="@daily", action=action, data="marlin\0", jitter_s=1.5)
    for version, text in enumerate((encode(was), "damaged")):
        query = "INSERT INTO job_versions VALUES (1, $1, 0, true, $2)"
        await con.execute(query, version, text)
    await (await PostgresStore.open(old)).close()
    found = await con.fetch("SELECT definition FROM job_versions ORDER BY version")
    assert decode(found[0][0], "j") == (outline(was), "")
    assert found[1][0] == "damaged"
    assert "marlin" not in found[0][0]


async def test_a_hold_of_everything_that_an_earlier_version_made_can_be_released(
    url: str, con: Any
) -> None:
    """It counted such a hold in the row of each job."""
    store = await PostgresStore.open(url)
    [job] = await add_jobs(store, new_job("a"))
    held = await store.add_hold(hold())
    await con.execute("UPDATE jobs SET held = 1")
    assert await store.due(NOW, 9) == []
    await store.release(held.id, "skip", NOW + 1)
    assert [it.id for it in await store.due(NOW, 9)] == [job.id]
    await store.close()


def test_a_backfill_is_previewed_before_the_migration_of_period_versions(
    postgres_server: PostgresServer, tmp_path: Path
) -> None:
    name = postgres_server.migrated_database()
    env = {"EVERBELL_DATABASE_URL": postgres_server.url(name), "EVERBELL_SECRET_KEY": "k" * 32}
    address = "http://127.0.0.1/sums?from=${run.previous_slot}"  # no node runs the job
    create = ("job", "create", "sums", "--schedule", "@daily", "--template", "--http", address)
    backfill = ("backfill", "sums", "--from")
    for words in (("init",), create, (*backfill, "2d ago", "--max=1", "--yes")):
        done = everbell(tmp_path, env, *words)
        assert done.returncode == 0, done.stderr
    postgres_server.sql(
        "ALTER TABLE everbell.run_links DROP period_version, DROP asks_check;"
        f" DELETE FROM everbell.schema_version WHERE number >= {PERIOD_VERSIONS}",
        name,
    )

    preview = everbell(tmp_path, env, *backfill, "3d ago", "--dry-run", "--json")

    assert preview.returncode == 0, preview.stderr
    assert json.loads(preview.stdout)["data"]["waiting"] == 1
