"""A database of the first schema version is migrated, also while other sessions use it.

`con` and `other` are connections to that database, and `open_store()` migrates it. Its rows are
written in SQL, because no store can write that version.

The first version has all runs in the table `runs`. After the migration, a purge moves the ended
ones to `ended_runs`, which has a partition for each recent day and a shared one for other days.
The view `ledger` shows both tables.
"""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import asyncpg
import pytest

from everbell.domain.database.stored import decode, encode, outline
from everbell.domain.job import Job
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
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
PERIOD_VERSIONS = 59
"""The migration that adds ``run_links.period_version``."""
FIRST_SCHEMA = schema.migrations()[0][1]

JOBS = 40
RUN_INTERVAL_US = 150 * SEC
ROWS = f"""
INSERT INTO projects VALUES (1, 'p', 'p', '', {NOW}, {NOW});
INSERT INTO jobs (id, project_id, version, enabled, max_active, next_slot_us, created_us,
    updated_us) SELECT n, 1, 1, true, 1, {NOW}, {NOW}, {NOW} FROM generate_series(1, {JOBS}) n;
INSERT INTO definitions SELECT n, 1, 'u' || n, 'j' || n, 'j' || n,
    '{{"name":"j","action":{{"type":"command","argv":["true"]}}}}'
    FROM generate_series(1, {JOBS}) n;
INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, due_us, token)
    SELECT {NOW} - n::bigint * {RUN_INTERVAL_US}, 1 + n % {JOBS}, '', 1, 1,
        CASE WHEN n % 500 = 0 THEN 'running' WHEN n % 500 = 1 THEN 'queued' ELSE 'succeeded' END,
        'schedule', {NOW}, n FROM generate_series(1, 12000) n;
INSERT INTO attempts SELECT slot_us, job_id, '', 1, 1, 'n', 'failed', NULL, NULL, NULL, ''
    FROM runs WHERE token % 10 = 0;
INSERT INTO output SELECT slot_us, job_id, '', 1, 0, 'stdout', slot_us, 'said' FROM runs
    WHERE token % 10 = 0;
INSERT INTO output VALUES ({NOW} + 9000 * {DAY_US}, 1, '', 1, 0, 'stdout', 0, 'far ahead');
"""
"""40 jobs that are due at NOW, and 12,000 runs of the three weeks before. Of these, 24 are running
and 24 are queued. Every tenth run has an earlier attempt with output."""
ENDED_COUNT = 12_000 - 24 - 24
RUNNING_KEY = RunKey(NOW - 500 * RUN_INTERVAL_US, 1 + 500 % JOBS)
"""Run number 500, which is running, and has an attempt and output."""
FAR_AHEAD_KEY = RunKey(NOW + 9000 * DAY_US, 1)
"""The key of the last row of output, whose day is too distant for a partition."""


@pytest.fixture
async def old(postgres_server: PostgresServer) -> str:
    """The address of a database of schema version 1 that has been in use."""
    name = postgres_server.new_database()
    postgres_server.sql(
        "SET search_path = everbell; CREATE SCHEMA everbell;"
        " CREATE TABLE schema_version (number bigint PRIMARY KEY);"
        f" INSERT INTO schema_version VALUES (1); {FIRST_SCHEMA}; {ROWS}",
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


async def move_ended_runs(store: PostgresStore) -> None:
    """Purge the history before 1970, which deletes nothing but moves ended runs to their days."""
    assert await store.purge(before_us=0, limit=100) == 0


async def output_of(store: PostgresStore, key: RunKey) -> list[bytes]:
    return [piece.data for piece in await store.read_output(key, 1, 0, 99)]


async def assert_history_is_intact(store: PostgresStore, con: Any, old_runs: list[Any]) -> None:
    old_columns = ", ".join(old_runs[0].keys())
    runs = await con.fetch(f"SELECT {old_columns} FROM ledger ORDER BY slot_us, job_id, trigger_id")
    assert runs == old_runs
    assert (await store.get_run(RUNNING_KEY)).state == "running"
    assert len(await store.attempts(RUNNING_KEY)) == 1
    assert await output_of(store, RUNNING_KEY) == [b"said"]
    assert await output_of(store, FAR_AHEAD_KEY) == [b"far ahead"]


@pytest.mark.parametrize(
    ("partition_age_max_days", "shared_count"),
    [
        pytest.param(100_000, 0, id="each day gets a partition"),
        pytest.param(0, ENDED_COUNT, id="all days are too old for a partition"),
    ],
)
async def test_history_survives_the_migration_and_the_move_to_partitions(
    open_store: Opener,
    con: Any,
    monkeypatch: pytest.MonkeyPatch,
    partition_age_max_days: int,
    shared_count: int,
) -> None:
    monkeypatch.setattr(days, "NEAR", partition_age_max_days)
    old_runs = await con.fetch("SELECT * FROM runs ORDER BY slot_us, job_id, trigger_id")

    # The migration loses nothing.
    store = await open_store()
    await assert_history_is_intact(store, con, old_runs)

    # Neither does the move of the ended runs.
    await move_ended_runs(store)
    await assert_history_is_intact(store, con, old_runs)

    # After another purge, only unfinished runs are left in `runs`.
    await move_ended_runs(store)
    states_left = {row["state"] for row in await con.fetch("SELECT DISTINCT state FROM runs")}
    assert states_left == {"queued", "running"}
    assert await con.fetchval("SELECT count(*) FROM ended_runs") == ENDED_COUNT
    assert await con.fetchval("SELECT count(*) FROM ended_runs_rest") == shared_count

    # A purge of the runs that are over ten days old reports exactly as many as it deletes.
    before_us = NOW - 10 * DAY_US
    count_before = sum(run["slot_us"] < before_us for run in old_runs)
    reported_count = await store.purge(before_us, limit=2000)
    count_after = await con.fetchval("SELECT count(*) FROM ledger WHERE slot_us < $1", before_us)
    assert reported_count == count_before - count_after


def releases_of(job: Job) -> list[tuple[str, int]]:
    return [(release.choice, release.until_us) for release in job.releases]


async def test_a_hold_released_before_the_migration_keeps_its_choice_for_undecided_slots(
    open_store: Opener, con: Any
) -> None:
    # The first version stores in the job's row when its hold was released, and what happens to the
    # slots before that time. Each job's next slot is NOW, so only job 2 still has such a slot.
    release = "UPDATE jobs SET release_policy = 'each', release_until_us = $2 WHERE id = $1"
    await con.execute(release, 1, NOW)
    await con.execute(release, 2, NOW + 1)

    store = await open_store()

    without_held_slot, with_held_slot, never_held = await store.due(NOW, 3)
    assert releases_of(without_held_slot) == []
    assert releases_of(with_held_slot) == [("each", NOW + 1)]
    assert releases_of(never_held) == []


async def test_only_credentials_of_all_projects_gain_the_scope_exec(
    con: Any, open_store: Opener
) -> None:
    await con.execute(
        "INSERT INTO credentials SELECT n, 'u' || n, 'c' || n, 'k' || n, 'h', 'read write',"
        " project_id, 1, NULL, false, '', 0 FROM (VALUES (1, NULL), (2, 1)) AS made (n, project_id)"
    )

    store = await open_store()

    [of_all_projects, of_one_project], _ = await store.list_credentials(Page(limit=10))
    assert of_all_projects.scopes == ("read", "write", "exec")
    assert of_one_project.scopes == ("read", "write")


async def test_migrations_do_not_lock_jobs_and_runs_together(old: str, con: Any) -> None:
    """Nodes write to both in one transaction: each would wait for the other."""
    strongly_locked_tables = """
        SELECT DISTINCT relation FROM pg_locks WHERE pid = pg_backend_pid()
        AND relation IN ('jobs'::regclass, 'runs'::regclass)
        AND mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock')
    """

    for number, sql in schema.migrations()[1:]:
        async with con.transaction():
            await con.execute(f"{sql}\n;SELECT")  # the driver fails on a lone comment
            locked = await con.fetch(strongly_locked_tables)

        assert len(locked) < 2, f"migration {number} locks both"


async def longest_write_s(con: Any, *, during_s: float) -> float:
    """Keep updating the table `attempts`, and return how long the slowest update took."""
    loop = asyncio.get_running_loop()
    until = loop.time() + during_s
    longest = 0.0
    while loop.time() < until:
        before = loop.time()
        await con.execute("UPDATE attempts SET node = 'm' WHERE slot_us = $1", NOW)
        longest = max(longest, loop.time() - before)
    return longest


async def test_a_migration_waits_for_a_long_reader_without_stalling_writers(
    open_store: Opener, con: Any, other: Any
) -> None:
    # A reader's open transaction locks a table that a migration needs.
    reader = other.transaction()
    await reader.start()
    await other.fetch("SELECT count(*) FROM attempts")

    # The migration waits. After each LOCK_S, it lets the writers pass that have queued behind it.
    migration = asyncio.create_task(open_store())
    longest_s = await longest_write_s(con, during_s=2.5)
    assert not migration.done()
    assert longest_s < schema.LOCK_S + 1

    # Once the reader is gone, the migration finishes.
    await reader.rollback()
    store = await migration
    assert len(await store.list_runs(RunFilter(), 10)) == 10


async def test_a_slot_whose_run_has_moved_to_ended_runs_is_not_claimed_again(
    open_store: Opener, con: Any
) -> None:
    store = await open_store()
    await move_ended_runs(store)
    # Set a job back, so that a slot which has already run is its next one.
    job_id, slot_us = await con.fetchrow("SELECT job_id, slot_us FROM ended_runs LIMIT 1")
    await con.execute("UPDATE jobs SET next_slot_us = $2 WHERE id = $1", job_id, slot_us)
    job = await store.get_job(job_id)

    [answer] = await store.decide("n1", [decision(job, claims=(claim(slot_us),))], NOW)

    assert answer.outcome == "done"
    assert answer.runs == ()
    assert (await store.get_run(RunKey(slot_us, job_id))).state == "succeeded"


async def test_earlier_versions_of_a_job_lose_their_action_and_data_which_may_have_secrets(
    old: str, con: Any
) -> None:
    secret = "marlin"
    action = HttpAction(url="http://a/", headers={"x": secret})
    earlier = Definition(
        name="j", schedule="@daily", action=action, data=f"{secret}\0", jitter_s=1.5
    )
    add_version = "INSERT INTO job_versions VALUES (1, $1, 0, true, $2)"
    await con.execute(add_version, 0, encode(earlier))
    await con.execute(add_version, 1, "damaged")

    store = await PostgresStore.open(old)
    await store.close()

    readable, damaged = await con.fetch("SELECT definition FROM job_versions ORDER BY version")
    migrated, problem = decode(readable["definition"], "j")
    assert migrated == outline(earlier)  # the definition without its action, check and data
    assert problem == ""
    assert secret not in readable["definition"]
    assert damaged["definition"] == "damaged"


async def test_a_global_hold_that_an_earlier_version_made_can_be_released(url: str) -> None:
    """An earlier version counted such a hold in the row of each job."""
    store = await PostgresStore.open(url)
    [job] = await add_jobs(store, new_job("a"))
    global_hold = await store.add_hold(hold())
    earlier_version = await asyncpg.connect(url)
    await earlier_version.execute("UPDATE everbell.jobs SET held = 1")
    await earlier_version.close()
    assert await store.due(NOW, 9) == []

    await store.release(global_hold.id, "skip", NOW + 1)

    [due_job] = await store.due(NOW, 9)
    assert due_job.id == job.id
    await store.close()


def test_a_backfill_is_previewed_before_the_migration_of_period_versions(
    postgres_server: PostgresServer, tmp_path: Path
) -> None:
    # A job has one run that waits, from an earlier backfill.
    name = postgres_server.migrated_database()
    env = {"EVERBELL_DATABASE_URL": postgres_server.url(name), "EVERBELL_SECRET_KEY": "k" * 32}
    address = "http://127.0.0.1/sums?from=${run.previous_slot}"  # no node runs the job
    create = ("job", "create", "sums", "--schedule", "@daily", "--template", "--http", address)
    backfill = ("backfill", "sums", "--from")
    for words in (("init",), create, (*backfill, "2d ago", "--max=1", "--yes")):
        done = everbell(tmp_path, env, *words)
        assert done.returncode == 0, done.stderr

    # Undo that migration and the one after it.
    postgres_server.sql(
        "ALTER TABLE everbell.run_links DROP period_version, DROP asks_check;"
        f" DELETE FROM everbell.schema_version WHERE number >= {PERIOD_VERSIONS}",
        name,
    )

    preview = everbell(tmp_path, env, *backfill, "3d ago", "--dry-run", "--json")

    assert preview.returncode == 0, preview.stderr
    assert json.loads(preview.stdout)["data"]["waiting"] == 1
