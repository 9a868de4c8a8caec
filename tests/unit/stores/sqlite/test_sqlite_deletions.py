"""No transaction of a deletion grows with the history, and an interrupted deletion is finished."""

from typing import NamedTuple

import pytest

from everbell.domain.audit import AuditEntry
from everbell.domain.errors import StoreUnavailable
from everbell.ports.audit import PURGE_MAX
from everbell.stores.expiry import RUN_TABLES
from everbell.stores.sqlite.connection import open_memory
from everbell.stores.sqlite.queries import job_cleanups
from everbell.stores.sqlite.queries.job_cleanups import BATCH_BYTES, BATCH_ROWS
from everbell.stores.sqlite.snapshot import SqliteSnapshot
from everbell.stores.sqlite.store import SqliteStore
from everbell.stores.sqlite.worker import Inline, Transaction
from everbell.usecases.jobs import histories
from support.contracts.making import NOW, add_job, claimed, new_run
from support.databases.long_history import history_script

STEPS = 100


class Cost(NamedTuple):
    steps: int
    output_bytes: int


class Database(Inline):
    """A database in memory that notes the cost of each transaction."""

    def __init__(self):
        self.db = open_memory()
        super().__init__(Transaction(self.db, ":memory:", write=True))
        self.store = SqliteStore(self, self)
        self.costs = []

    async def call(self, operation, *, plain=False):
        stored_bytes = "SELECT total(length(data)) FROM output"
        bytes_before = self.db.execute(stored_bytes).get
        steps = []
        self.db.set_progress_handler(lambda: steps.append(STEPS) or False, STEPS)
        answer = await super().call(operation, plain=plain)
        self.db.set_progress_handler(None)
        self.costs.append(Cost(sum(steps), bytes_before - self.db.execute(stored_bytes).get))
        return answer

    async def job_with_history(self, name, runs, output_bytes=10):
        job = await add_job(self.store, name)
        self.db.execute(history_script(job.id, runs, output_bytes))
        self.costs.clear()
        return job

    def rows_of(self, job):
        return sum(
            self.db.execute(f"SELECT count(*) FROM {table} WHERE job_id = {job.id}").get
            for table in (*RUN_TABLES, "job_cleanups")
        )

    async def purge(self, before_us):
        while await self.store.purge(before_us, PURGE_MAX) >= PURGE_MAX:
            pass


@pytest.fixture
async def database():
    opened = Database()
    yield opened
    await opened.close()


@pytest.fixture
async def half_deleted(database, monkeypatch):
    """A job whose deletion lost the database after the first transaction."""

    def fail(*_):
        raise StoreUnavailable("the disk is full", hint="free some space")

    job = await database.job_with_history("half", 3 * BATCH_ROWS)
    await claimed(database.store, job)
    await database.store.enqueue(new_run(job), NOW)
    with monkeypatch.context() as patch:
        patch.setattr(job_cleanups, "delete_batch", fail)
        async with histories.deleted_afterwards(database.store) as cleanups:
            await database.store.delete_job(job.id, defers_history=True)
            cleanups.append(job.id)
    assert database.rows_of(job) > 0
    return job


async def test_no_transaction_grows_with_the_history(database):
    most_steps = []
    for batches in (2, 20):
        job = await database.job_with_history("job", batches * BATCH_ROWS)

        await database.store.delete_job(job.id)

        assert database.rows_of(job) == 0
        most_steps.append(max(cost.steps for cost in database.costs))
    assert most_steps[1] < 1.1 * most_steps[0]


async def test_a_short_history_takes_one_transaction(database):
    job = await database.job_with_history("job", BATCH_ROWS)

    await database.store.delete_job(job.id)

    assert len(database.costs) == 1
    assert database.rows_of(job) == 0


async def test_large_output_makes_the_batches_of_a_job_smaller(database):
    job = await database.job_with_history("job", 12, BATCH_BYTES // 4)

    await database.store.delete_job(job.id)

    assert max(cost.output_bytes for cost in database.costs) == BATCH_BYTES
    assert database.rows_of(job) == 0


async def test_large_output_makes_the_batches_of_retention_smaller(database):
    await database.job_with_history("job", 12, BATCH_BYTES // 4)
    database.db.execute("UPDATE jobs SET next_slot_us = NULL")  # so that no failed slot stays

    await database.purge(2 * NOW)

    deleted_bytes = [cost.output_bytes for cost in database.costs if cost.output_bytes]
    assert deleted_bytes == [BATCH_BYTES] * 3


async def test_the_audit_log_gets_one_entry(database):
    job = await database.job_with_history("job", 3 * BATCH_ROWS)
    entry = AuditEntry(at_us=NOW, who="me", what="delete", kind="job")

    await database.store.audited(entry).delete_job(job.id)

    assert database.db.execute("SELECT count(*) FROM audit").get == 1


async def test_only_ended_runs_outlive_their_job(database, half_deleted):
    assert await database.store.get_jobs([half_deleted.id]) == []
    assert database.db.execute("SELECT DISTINCT state FROM runs").get == "failed"


async def test_retention_finishes_an_interrupted_deletion(database, half_deleted):
    other = await database.job_with_history("other", 5)

    await database.purge(0)

    assert database.rows_of(half_deleted) == 0
    assert database.rows_of(other) == 5 * len(RUN_TABLES)


@pytest.mark.usefixtures("half_deleted")
async def test_a_move_leaves_out_the_history_of_a_deleted_job(database):
    await database.job_with_history("other", 5)
    snapshot = SqliteSnapshot(database.db, ":memory:")

    copied = {shape.part.name: sum(map(len, snapshot.rows(shape))) for shape in snapshot.shapes()}

    assert copied["ended_runs"] == 5
    assert copied["attempts"] == 5
    assert copied["output"] == 5
