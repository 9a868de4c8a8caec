"""No statement of the hot path scans a table, whatever its size was when it was planned.

The *hot path* is what an engine calls all the time. PostgreSQL keeps the plans of its statements,
so a plan for an empty table must also suit a full one. The server's own counters show how many
rows the statements have read.
"""

from collections import Counter
from collections.abc import AsyncIterator
from typing import NamedTuple

import asyncpg
import pytest

from everbell.core.lookup import all_jobs
from everbell.domain.cluster.placement import SHARDS
from everbell.domain.job import Job
from everbell.domain.ledger.decision import UnclaimedSlot
from everbell.domain.run import Run, RunKey
from everbell.ports.store import JobFilter, OwnShards, Page, RunFilter, Verdict
from everbell.stores.postgres import PostgresStore
from everbell.stores.postgres.queries.days import DAY_US
from support.contracts.history import chunk
from support.contracts.making import NOW, SEC, add_job, claim, decision, end, new_run, node

JOBS = 200_000
RUNS = 200_000
DAYS = 30
MIDNIGHT = NOW - NOW % DAY_US
LONG_AGO = MIDNIGHT - DAYS * DAY_US + 1
HALF_OF_THE_SHARDS = OwnShards(shards=tuple(range(0, SHARDS, 2)), behind_us=100)
MISSED_SLOTS = (
    UnclaimedSlot(slot_us=7, state="missed", reason="late"),
    UnclaimedSlot(slot_us=LONG_AGO, until_us=LONG_AGO + 9, state="missed", reason="late", count=9),
)
# Adds the jobs, about 5,000 claimed and 5,000 queued runs, and the history of 30 days.
# The first line saves the time for checking foreign keys.
FILL_TABLES = f"""
SET session_replication_role = replica;
INSERT INTO jobs (id, project_id, version, enabled, max_active, next_slot_us, created_us,
    updated_us) SELECT n, 1, 1, true, 1, {NOW} + n * 1000, {NOW}, {NOW}
    FROM generate_series(2::bigint, {JOBS}) AS n;
INSERT INTO definitions (job_id, owner_id, uuid, name, folded_name, definition)
    SELECT n, 1, 'u' || n, 'j' || n, 'j' || n, d.definition
    FROM generate_series(2, 100000) AS n, (SELECT definition FROM definitions LIMIT 1) d;
INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, due_us)
    SELECT {NOW} - n * 1000, n, '', 1, 1, CASE n % 2 WHEN 0 THEN 'claimed' ELSE 'queued' END,
        'schedule', {NOW} - n * 1000 FROM generate_series(100000::bigint, 110000) AS n;
INSERT INTO ended_runs (slot_us, job_id, trigger_id, project_id, version, state, cause, due_us)
    SELECT {MIDNIGHT} - d * {DAY_US} + n * 2000000, 1 + (n * 7919 + d) % {JOBS}, '', 1, 1,
        'succeeded', 'schedule', {NOW} FROM generate_series(1::bigint, {DAYS}) AS d,
        generate_series(1::bigint, {RUNS // DAYS + 1}) AS n;
INSERT INTO output SELECT {MIDNIGHT} - d * {DAY_US} + n * 2000000, n, '', 1, 0, 'stdout', 0, 'x'
    FROM generate_series(1::bigint, {DAYS}) AS d, generate_series(1::bigint, 1000) AS n;
INSERT INTO attempts SELECT {MIDNIGHT} - d * {DAY_US} + n * 2000000, n, '', 1, 1, 'n', 'failed',
    NULL, NULL, NULL, '' FROM generate_series(1::bigint, {DAYS}) AS d,
    generate_series(1::bigint, 1000) AS n;
UPDATE counters SET value = {JOBS} WHERE name = 'jobs';
"""
COUNTERS_OF_LARGE_TABLES = r"""
SELECT relname, seq_scan, greatest(
    seq_tup_read + coalesce(idx_tup_fetch, 0),
    coalesce((SELECT sum(idx_tup_read) FROM pg_stat_user_indexes i WHERE i.relid = t.relid), 0)
) AS rows_read
FROM pg_stat_user_tables t
WHERE schemaname = 'everbell' AND (relname IN ('jobs', 'definitions', 'runs')
    OR relname LIKE ANY (ARRAY['ended\_runs\_%', 'attempts\_%', 'output\_%']))
"""


@pytest.fixture
async def store(url: str) -> AsyncIterator[PostgresStore]:
    """A store whose statements were planned while its tables were almost empty."""
    opened = await PostgresStore.open(url, connections=1)
    await add_job(opened)
    await opened._days._make(MIDNIGHT // DAY_US - day for day in range(DAYS + 1))
    async for _step in hot_path(opened):
        pass
    yield opened
    await opened.close()


async def hot_path(store: PostgresStore) -> AsyncIterator[str]:
    """Run the hot path with ordinary batches, then with unusual ones. Yield each finished step."""
    for kind, missed_slots, finish in (
        ("ordinary", (), finish_successfully),
        ("unusual", MISSED_SLOTS, finish_with_failures),
    ):
        jobs, runs = await claim_due_jobs(store, missed_slots)
        yield f"claim_due_jobs, {kind}"
        await start_runs(store, runs)
        await finish(store, runs)
        yield f"start_runs and {finish.__name__}"
        await use_queue(store, jobs[0], trigger_id=f"m{kind}")
        yield f"use_queue, {kind}"
        await poll_and_recover(store)
        yield f"poll_and_recover, {kind}"
        await read_and_purge_history(store, jobs, runs[0].key)
        yield f"read_and_purge_history, {kind}"


async def claim_due_jobs(
    store: PostgresStore, missed_slots: tuple[UnclaimedSlot, ...]
) -> tuple[list[Job], list[Run]]:
    due = await store.due(NOW + 999 * SEC, 100)
    due += await store.due(NOW + 999 * SEC, 50, HALF_OF_THE_SHARDS)
    assert await store.due(NOW + 999 * SEC, 50, among=[due[0].id])
    jobs = await store.get_jobs(sorted({job.id for job in due}))
    decisions = [
        decision(
            job,
            claims=(claim(job.next_slot_us or 0),),
            unclaimed_slots=missed_slots,
            next_us=(job.next_slot_us or 0) + SEC,
        )
        for job in jobs
    ]
    runs = [run for answer in await store.decide("n1", decisions, NOW) for run in answer.runs]
    assert runs
    return jobs, runs


async def start_runs(store: PostgresStore, runs: list[Run]) -> None:
    await store.mark_running([(run, NOW) for run in runs])
    await store.still_claimed([(run.key, run.token) for run in runs])
    await store.append_output([chunk(run.key, 0, b"x") for run in runs])


async def finish_successfully(store: PostgresStore, runs: list[Run]) -> None:
    answers = await store.finish([end(run) for run in runs], NOW)
    assert {answer.outcome for answer in answers} == {"stored"}


async def finish_with_failures(store: PostgresStore, runs: list[Run]) -> None:
    """Let every second run fail, and its retry too."""
    ends = [end(run) for run in runs]
    ends[::2] = [end(run, state="failed", next_due_us=NOW) for run in runs[::2]]
    answers = await store.finish(ends, NOW)
    assert {answer.outcome for answer in answers} == {"stored"}

    retries = [answer.run for answer in answers[::2] if answer.run is not None]
    last_ends = [end(run, state="failed", failures="count") for run in retries]
    answers = await store.finish(last_ends, NOW)
    assert {answer.outcome for answer in answers} == {"stored"}


async def use_queue(store: PostgresStore, job: Job, trigger_id: str) -> None:
    manual_run = await store.enqueue(new_run(job, trigger_id), NOW)
    taken = await store.take_queued("n1", NOW, 50)
    await store.hand_back(taken, NOW)
    await store.take_queued("n1", NOW, 50, [manual_run.key])


async def poll_and_recover(store: PostgresStore) -> None:
    await store.next_due_us()
    await store.next_due_us(HALF_OF_THE_SHARDS)
    await store.heartbeat(node())
    await store.cancel_flags("n1")
    for polled in (JobFilter(bound=True), JobFilter(notifies=True, enabled=True, parked=False)):
        assert not [job async for job in all_jobs(store, polled)]
    orphans = await store.orphans(NOW, 100)
    await store.recover([Verdict(run=run, state="lost", reason="gone") for run in orphans], NOW)
    await store.declare_dead(NOW)
    await store.change_counter()


async def read_and_purge_history(store: PostgresStore, jobs: list[Job], key: RunKey) -> None:
    await store.get_run(key)
    await store.named_jobs([(1, "j77"), (1, "j78")])
    await store.needing_jobs(None, "j77", 10)
    await store.needing_jobs(1, "j77", 10)
    await store.slot_runs([(job.id, NOW) for job in jobs[:5]])
    await store.has_several_projects()
    await store.attempts(key)
    await store.read_output(key, 1, 0, 99)
    await store.last_runs([job.id for job in jobs])
    newest = await store.list_runs(RunFilter(), 50)
    await store.list_runs(RunFilter(), 50, newest[-1].key)
    await store.list_runs(RunFilter(job_id=jobs[0].id), 50)
    await store.list_runs(RunFilter(states=("queued",)), 50)
    await store.list_jobs(JobFilter(project_ids=(1,), name="j77"), Page())
    await store.purge(MIDNIGHT - DAYS * DAY_US + 100 * SEC, 100)


class Counters(NamedTuple):
    """The server's totals for each large table and partition, by its name."""

    scans: Counter[str]
    rows_read: Counter[str]


async def read_counters(store: PostgresStore, url: str) -> Counters:
    """Return the counters, including all that the store's connections have done so far."""
    for session in (store._session, store._heartbeat_session):
        await session.read(lambda sql: sql.value("SELECT pg_stat_force_next_flush()"))
    admin = await asyncpg.connect(url)
    try:
        tables = await admin.fetch(COUNTERS_OF_LARGE_TABLES)
    finally:
        await admin.close()
    return Counters(
        scans=Counter({table["relname"]: table["seq_scan"] for table in tables}),
        rows_read=Counter({table["relname"]: table["rows_read"] for table in tables}),
    )


@pytest.mark.slow
async def test_plans_made_for_empty_tables_do_not_scan_full_ones(
    store: PostgresStore, url: str
) -> None:
    # The tables fill up. The counters cover three partitions for each day.
    admin = await asyncpg.connect(url, server_settings={"search_path": "everbell"})
    await admin.execute(FILL_TABLES)
    await admin.close()
    at_start = await read_counters(store, url)
    assert len(at_start.scans) > 3 * DAYS

    # No step of the hot path scans a table.
    latest = at_start
    async for step in hot_path(store):
        previous, latest = latest, await read_counters(store, url)
        scanned_tables = list(latest.scans - previous.scans)
        assert scanned_tables == [], step

    # The steps decide up to 300 jobs. They read those and their runs, so the counters do count.
    rows_read = latest.rows_read - at_start.rows_read
    assert rows_read["jobs"] > 400
    assert rows_read["runs"] > 400

    # They read only a small part of the jobs, and each of the 10,000 unfinished runs a few times.
    assert rows_read["jobs"] < JOBS / 20
    assert rows_read["definitions"] < JOBS / 100
    assert rows_read["runs"] < 100_000

    # Of the 6,667 ended runs of a day, they read less than half.
    days = [table for table in at_start.rows_read if table.startswith("ended_runs_")]
    most_read_day = max(days, key=lambda table: rows_read[table])
    assert rows_read[most_read_day] < 3000, most_read_day

    # The search for jobs that need attention reads the newest runs, but not all jobs.
    assert await store.suspects(NOW, NOW - 105 * SEC, 1000)
    after_search = await read_counters(store, url)
    rows_searched = after_search.rows_read - latest.rows_read
    assert rows_searched["jobs"] < JOBS / 10


@pytest.mark.slow
async def test_a_lookup_by_key_reads_only_the_partition_of_its_day(store: PostgresStore) -> None:
    query = "EXPLAIN SELECT * FROM ledger WHERE (slot_us, job_id, trigger_id) = ($1, 1, '')"
    con = await store._pool.take()

    plan = "\n".join(row[0] for row in await con.fetch(query, NOW))
    store._pool.release(con)

    # The view `ledger` combines `runs` with all days of `ended_runs`. Only two tables remain.
    assert plan.count("Index Scan") == 2, plan
    assert "Subplans Removed" in plan or "Append" in plan


async def test_tables_that_were_empty_when_they_were_analyzed_are_not_scanned(
    store: PostgresStore,
) -> None:
    """Scanning them seems to cost nothing, and the plan is kept while they grow."""
    query = "EXPLAIN SELECT 1 FROM ended_runs WHERE slot_us = $1 AND job_id = 1"
    con = await store._pool.take()
    await con.execute("VACUUM ANALYZE ended_runs")

    plan = "\n".join(row[0] for row in await con.fetch(query, NOW))
    store._pool.release(con)

    assert "Index" in plan
    assert "Seq Scan" not in plan
