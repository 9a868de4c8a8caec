"""Ended runs, attempts and output are partitioned by the day of their slot.

A *day* is a number of days since 1970. `today` comes from the server's real clock, while NOW is a
fixed time in the past, at which the runs start and end. The rows of a day without a partition are
in the *shared* partition, such as `ended_runs_rest`.

Opening a store creates the partitions of today and tomorrow. `store.purge(before_us, limit)`
creates those up to AHEAD days after today, deletes one batch of the history before `before_us`,
and returns the number of deleted runs.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from msgspec.structs import replace

from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.domain.work.slots import KeptSlot
from everbell.ports.store import NewRun, OutputChunk, RunFilter
from everbell.stores.postgres import PostgresStore
from everbell.stores.postgres.queries.days import AHEAD, DAY_US
from support.contracts.history import chunk
from support.contracts.making import NOW, add_job, claim, decision, end, new_run, unclaimed
from support.servers.postgres_server import PostgresServer

TODAY = "SELECT floor(extract(epoch FROM now()) / 86400)::bigint"
PARTITIONED_TABLES = ("ended_runs", "attempts", "output")


@pytest.fixture
def url(postgres_server: PostgresServer) -> str:
    """A database without tables: a copy would have the partitions of the day of its original."""
    return postgres_server.url(postgres_server.new_database())


@pytest.fixture
async def store(url: str) -> AsyncIterator[PostgresStore]:
    opened = await PostgresStore.open(url)
    yield opened
    await opened.close()


@pytest.fixture
async def today(store: PostgresStore, con: Any) -> int:
    return await con.fetchval(TODAY)


def start_of(day: int) -> int:
    return day * DAY_US


def today_and_ahead(today: int) -> list[int]:
    return list(range(today, today + AHEAD + 1))


async def partition_days(con: Any, table: str = "ended_runs") -> list[int]:
    """Return the days that have an attached partition."""
    found = await con.fetch(
        "SELECT from_us / 86400000000 AS day FROM partitions p"
        " JOIN pg_class c ON c.relname = p.name JOIN pg_inherits i ON i.inhrelid = c.oid"
        " WHERE p.parent = $1 AND i.inhparent = ('everbell.' || p.parent)::regclass ORDER BY day",
        table,
    )
    return [row["day"] for row in found]


async def past_partition_days(con: Any, today: int) -> list[int]:
    return [day for day in await partition_days(con) if day < today]


async def create_partitions(con: Any, day: int) -> None:
    await con.execute("SELECT make_day_2($1)", day)


async def slots_in_shared_partition(con: Any) -> list[int]:
    return [row["slot_us"] for row in await con.fetch("SELECT slot_us FROM ended_runs_rest")]


async def listed_keys(store: PostgresStore) -> list[RunKey]:
    """Return the keys of all runs, newest first."""
    return [run.key for run in await store.list_runs(RunFilter(), 99_999)]


async def output_of(store: PostgresStore, run: Run) -> list[bytes]:
    """Return the output of a run's first attempt."""
    return [piece.data for piece in await store.read_output(run.key, 1, 0, 9)]


async def add_ended_run(store: PostgresStore, job: Job, slot_us: int) -> Run:
    """Add a run that prints "said" and fails, and then succeeds in its second attempt.

    Only the first attempt gets a row in `attempts`.
    """
    job = await store.get_job(job.id)
    given = decision(job, claims=(claim(slot_us),), next_us=(job.next_slot_us or 0) + 1)
    [answer] = await store.decide("n1", [given], NOW)
    [run] = answer.runs
    await store.append_output([chunk(run.key, 0, b"said")])
    [again] = await store.finish([end(run, state="failed", next_due_us=NOW)], NOW)
    assert again.run is not None
    [finished] = await store.finish([end(again.run)], NOW)
    assert finished.run is not None
    return finished.run


async def add_missed_range(store: PostgresStore, *, first_day: int, last_day: int) -> None:
    """Add a job that has missed one slot a day. One row on the first day stands for them all."""
    job = await add_job(store)
    first = unclaimed(start_of(first_day), "missed")
    missed = replace(first, until_us=start_of(last_day), count=last_day - first_day + 1)
    await store.decide("n1", [decision(job, unclaimed_slots=(missed,))], NOW)


async def test_partitions_for_the_next_days_exist_when_several_nodes_open_the_store_at_once(
    url: str, con: Any
) -> None:
    stores = await asyncio.gather(*(PostgresStore.open(url) for _ in range(4)))
    today = await con.fetchval(TODAY)
    for table in PARTITIONED_TABLES:
        assert await partition_days(con, table) == [today, today + 1]

    await asyncio.gather(*(store.purge(0, limit=1) for store in stores))
    for table in PARTITIONED_TABLES:
        assert await partition_days(con, table) == today_and_ahead(today)

    for store in stores:
        await store.close()


async def test_expired_days_are_dropped_whole_and_a_part_of_a_day_run_by_run(
    store: PostgresStore, con: Any, today: int
) -> None:
    # Four past days have three runs each. The first two days will expire.
    job = await add_job(store)
    past_days = [today - 5, today - 4, today - 3, today - 2]
    slots = [start_of(day) + offset_us for day in past_days for offset_us in range(3)]
    runs = [await add_ended_run(store, job, slot_us) for slot_us in slots]
    expired, kept = runs[:6], runs[6:]
    assert await partition_days(con) == [*past_days, today, today + 1]

    # One purge drops both days from all tables, however small its limit is.
    assert await store.purge(start_of(today - 3), limit=1) == len(expired)
    for table in PARTITIONED_TABLES:
        assert await partition_days(con, table) == [today - 3, today - 2, *today_and_ahead(today)]
    kept_keys_newest_first = [run.key for run in reversed(kept)]
    assert await listed_keys(store) == kept_keys_newest_first
    with pytest.raises(NotFoundError):
        await store.get_run(expired[-1].key)
    assert await store.purge(start_of(today - 3), limit=1) == 0

    # If only two runs of a day have expired, the limit applies, and the oldest goes first.
    oldest, second_oldest, *_ = kept
    assert await store.purge(second_oldest.key.slot_us + 1, limit=1) == 1
    assert await store.attempts(oldest.key) == []
    assert len(await store.attempts(second_oldest.key)) == 1


async def test_the_partition_of_a_day_is_kept_until_its_last_run_ends(
    store: PostgresStore, con: Any, today: int
) -> None:
    # An old day has two ended runs, and one that is still active.
    day = today - 9
    job = await add_job(store)
    first_ended = await add_ended_run(store, job, start_of(day))
    second_ended = await add_ended_run(store, job, start_of(day) + 1)
    job = await store.get_job(job.id)
    given = decision(job, claims=(claim(start_of(day) + 7),), next_us=NOW + DAY_US)
    [answer] = await store.decide("n1", [given], NOW)
    [active] = answer.runs
    await store.append_output([chunk(active.key, 0, b"still")])

    # A purge deletes the ended runs, but keeps the partition with the active run's output.
    assert await store.purge(start_of(day + 1), limit=10) == 2
    assert day in await partition_days(con)
    assert await listed_keys(store) == [active.key]
    assert await output_of(store, active) == [b"still"]
    assert await output_of(store, first_ended) == []
    assert await store.attempts(second_ended.key) == []

    # Once that run has ended, the partition goes too.
    await store.finish([end(active)], NOW)
    assert await store.purge(start_of(day + 1), limit=10) == 1
    assert day not in await partition_days(con)


async def test_a_range_keeps_only_its_own_day_until_its_last_slot_expires(
    store: PostgresStore, con: Any, today: int
) -> None:
    await add_missed_range(store, first_day=today - 9, last_day=today - 3)
    other_job = await add_job(store, "other")
    await add_ended_run(store, other_job, start_of(today - 8))

    # The other job's run expires, but the last slot of the range doesn't.
    assert await store.purge(start_of(today - 3), limit=10) == 1
    assert await past_partition_days(con, today) == [today - 9]

    # With one more day, the range expires too.
    assert await store.purge(start_of(today - 2), limit=10) == 1
    assert await past_partition_days(con, today) == []


async def test_later_output_of_a_day_that_a_range_keeps_expires_too(
    store: PostgresStore, today: int
) -> None:
    await add_missed_range(store, first_day=today - 9, last_day=today - 3)
    await store.purge(start_of(today - 3), limit=10)  # the range keeps its day
    other_job = await add_job(store, "other")
    late_run = await add_ended_run(store, other_job, start_of(today - 9))

    await store.purge(start_of(today - 2), limit=10)

    assert await store.attempts(late_run.key) == []
    assert await output_of(store, late_run) == []


async def test_a_run_of_a_future_day_is_in_the_shared_partition_until_that_day_is_near(
    store: PostgresStore, con: Any, today: int
) -> None:
    job = await add_job(store)
    far_day = 47_482  # in the year 2100
    nearer_day = today + AHEAD + 5
    far_key = RunKey(start_of(far_day), job.id, "m1")
    nearer_key = RunKey(start_of(nearer_day), job.id, "m2")

    # A run with a slot in 2100 ends. Its day gets no partition.
    far_run = NewRun(key=far_key, project_id=1, version=1, trigger="manual", due_us=NOW)
    await store.enqueue(far_run, NOW)
    [run] = await store.take_queued("n1", NOW, 9)
    await store.finish([end(run)], NOW)
    assert await slots_in_shared_partition(con) == [far_key.slot_us]
    assert far_day not in await partition_days(con)

    # A day that is five days beyond AHEAD gets none either, even if a writer asks for it.
    await con.execute(
        "INSERT INTO ended_runs (slot_us, job_id, trigger_id, project_id, version, state, cause,"
        " due_us) VALUES ($1, $2, 'm2', 1, 1, 'succeeded', 'manual', $1)",
        nearer_key.slot_us,
        job.id,
    )
    await store._days.ensure_partitions([nearer_key.slot_us])
    assert nearer_day not in await partition_days(con)

    # Create the partitions that would exist five days later. The nearer run moves into its own.
    await store._days.ahead(days=AHEAD + 5)
    assert await slots_in_shared_partition(con) == [far_key.slot_us]
    assert (await store.get_run(nearer_key)).state == "succeeded"

    # Both runs can expire, one in each batch.
    assert await store.purge(start_of(far_day + 1), limit=1) == 1
    assert await store.purge(start_of(far_day + 1), limit=1) == 1
    assert await con.fetchval("SELECT count(*) FROM ledger") == 0


async def test_a_run_that_is_too_old_for_a_partition_is_treated_like_others(
    store: PostgresStore, con: Any
) -> None:
    job = await add_job(store)
    slot_in_1970 = start_of(100)

    # The run is in the shared partition, and can be read.
    run = await add_ended_run(store, job, slot_in_1970)
    assert await slots_in_shared_partition(con) == [slot_in_1970]
    assert await store.list_runs(RunFilter(job_id=job.id), 9) == [run]
    assert len(await store.attempts(run.key)) == 1
    assert await output_of(store, run) == [b"said"]

    # Its slot can't be claimed again.
    given = decision(await store.get_job(job.id), claims=(claim(slot_in_1970),), next_us=NOW)
    [second_claim] = await store.decide("n1", [given], NOW)
    assert second_claim.runs == ()

    # It ended long after its slot, so its age counts from its end, just after NOW.
    assert await store.purge(slot_in_1970 + 1, limit=9) == 0
    assert await store.purge(NOW + DAY_US, limit=9) == 1
    assert await listed_keys(store) == []
    assert await con.fetchval("SELECT count(*) FROM output") == 0


async def test_a_years_backfill_adds_partitions_for_only_a_week(
    store: PostgresStore, con: Any, today: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.undo()  # the folder's fixture lets much older days have partitions
    job = await add_job(store)

    for day in range(today - 365, today, 5):
        key = RunKey(start_of(day), job.id, "backfill1")
        await store.enqueue(replace(new_run(job), key=key), NOW)

    assert await past_partition_days(con, today) == [today - 5]


async def test_a_late_result_in_the_shared_partition_keeps_no_expired_day(
    store: PostgresStore, con: Any, today: int
) -> None:
    job = await add_job(store)
    late_run = await add_ended_run(store, job, start_of(100))
    await create_partitions(con, 200)

    await store.purge(start_of(300), limit=9)

    assert 200 not in await partition_days(con)
    assert await output_of(store, late_run) == [b"said"]


async def test_a_run_that_is_requested_again_while_it_moves_to_ended_runs_exists_once(
    url: str, store: PostgresStore
) -> None:
    other = await PostgresStore.open(url)
    job = await add_job(store)

    for turn in range(30):  # a race needs many tries
        request = new_run(job, f"m{turn}")
        await store.enqueue(request, NOW)
        [run] = await store.take_queued("n1", NOW, 9)

        _, *repeated = await asyncio.gather(
            store.finish([end(run)], NOW),
            *(caller.enqueue(request, NOW) for caller in (other, store, other, other)),
        )

        returned_keys = {answer.key for answer in repeated}
        assert returned_keys == {request.key}
        assert len(await listed_keys(store)) == turn + 1
        assert await store.take_queued("n1", NOW, 9) == []
    await other.close()


async def test_creating_and_dropping_partitions_neither_fails_nor_stalls_other_callers(
    url: str, store: PostgresStore
) -> None:
    other = await PostgresStore.open(url)
    jobs = [await add_job(store, f"j{n}", cursor=NOW) for n in range(4)]
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    seconds_per_run = []

    async def add_and_read_runs(caller: PostgresStore, job: Job) -> None:
        slot_us = NOW
        while not stop.is_set():
            before = loop.time()
            run = await add_ended_run(caller, job, slot_us)
            await caller.list_runs(RunFilter(), 5)
            assert (await caller.get_run(run.key)).state == "succeeded"
            seconds_per_run.append(loop.time() - before)
            slot_us += 1

    async def change_partitions() -> None:
        """Create twelve old days, with the two stores in turn, and drop earlier ones."""
        for day, creator in enumerate((store, other) * 6, start=NOW // DAY_US - 30):
            await creator._days.ensure_partitions([start_of(day)])
            await asyncio.gather(store._days.drop(start_of(day - 1)), other._days.ahead())
        stop.set()

    callers = (store, other, store, other)
    await asyncio.gather(*map(add_and_read_runs, callers, jobs), change_partitions())

    assert len(await listed_keys(store)) == len(seconds_per_run), "each run is listed once"
    assert max(seconds_per_run) < 5
    await other.close()


async def test_runs_of_several_days_are_read_and_deleted_across_their_partitions(
    store: PostgresStore,
) -> None:
    job = await add_job(store)
    runs = [await add_ended_run(store, job, NOW + day * DAY_US) for day in range(3)]
    oldest, _, newest = runs
    for run in runs:
        assert await output_of(store, run) == [b"said"]

    # Output for an offset that is already stored is ignored.
    repeated = OutputChunk(
        key=oldest.key, attempt=1, offset=0, stream="stdout", at_us=NOW, data=b"again"
    )
    await store.append_output([repeated])
    assert await output_of(store, oldest) == [b"said"]

    # The job's last run is that of the last day.
    last_runs = await store.last_runs([job.id])
    last_begun, _last_skipped = last_runs[job.id]
    assert last_begun == newest

    # Deleting the job deletes its runs of all days.
    await store.delete_job(job.id)
    assert await listed_keys(store) == []


@pytest.mark.parametrize("table", PARTITIONED_TABLES)
async def test_a_purge_forgets_an_expired_missing_partition_and_recreates_a_future_one(
    store: PostgresStore, con: Any, today: int, table: str
) -> None:
    """Logical replication copies the list of partitions, but doesn't create their tables."""
    expired_day, future_day = today - 40, today + 2
    before_us = start_of(today - 30)
    await store._days.ahead()
    await create_partitions(con, expired_day)
    name_query = "SELECT name FROM partitions WHERE parent = $1 AND from_us = $2"

    for missing_day in (expired_day, future_day):
        partition = await con.fetchval(name_query, table, start_of(missing_day))
        await con.execute(f"DROP TABLE {partition}")

        await store.purge(before_us, limit=9)

        assert await con.fetchval("SELECT min(from_us) FROM partitions") > before_us
        assert future_day in await partition_days(con, table)


async def test_a_refused_lock_is_tried_again_only_after_the_last_batch(
    store: PostgresStore, con: Any, monkeypatch
) -> None:
    # An expired day has two runs.
    monkeypatch.setattr("everbell.stores.postgres.queries.days.LOCK_TRIES", 1)
    job = await add_job(store)
    day, before_us = NOW // DAY_US - 40, NOW + DAY_US
    await create_partitions(con, day)
    await add_ended_run(store, job, start_of(day))
    await add_ended_run(store, job, start_of(day) + 1)
    await store._days.ahead()  # so that the purge has no partitions to create

    # A lock prevents dropping the day, so the first batch deletes a single run.
    async with con.transaction():
        await con.execute("LOCK TABLE output IN ACCESS SHARE MODE")  # as pg_dump does
        assert await store.purge(before_us, limit=1) == 1

    # The lock is gone, but neither the second batch nor the last, empty one drops the day.
    assert await store.purge(before_us, limit=1) == 1
    assert await store.purge(before_us, limit=1) == 0
    assert day in await partition_days(con)

    # The next purge does.
    await store.purge(before_us, limit=1)
    assert day not in await partition_days(con)


async def test_old_runs_expire_although_a_deleted_history_times_out(
    store: PostgresStore, con: Any, today: int
) -> None:
    old_run = await add_ended_run(store, await add_job(store), start_of(today - 5))
    deleted = await add_job(store, "deleted")
    await store.delete_job(deleted.id, defers_history=True)
    # `query_canceled` is the error of a statement timeout.
    await con.execute("""
        CREATE FUNCTION time_out() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN RAISE query_canceled; END';
        CREATE TRIGGER time_out BEFORE DELETE ON job_cleanups EXECUTE FUNCTION time_out()
    """)

    await store.purge(start_of(today), limit=10)

    with pytest.raises(NotFoundError):
        await store.get_run(old_run.key)
    assert await con.fetchval("SELECT job_id FROM job_cleanups") == deleted.id


async def test_a_kept_slot_outlasts_its_day_with_its_output_and_attempts(store, con, today):
    day = today - 3
    await create_partitions(con, day)
    job = await add_job(store)
    kept = await add_ended_run(store, job, start_of(day))
    await add_ended_run(store, job, start_of(day) + 1)
    await store.change_kept_slots([KeptSlot(job.id, kept.key.slot_us, is_undone=True)], (), 0)

    for _ in PARTITIONED_TABLES:
        await store.purge(start_of(today), 100)

    assert await past_partition_days(con, today) == []
    assert await listed_keys(store) == [kept.key]
    assert await output_of(store, kept) == [b"said"]
    assert len(await store.attempts(kept.key)) == 1
