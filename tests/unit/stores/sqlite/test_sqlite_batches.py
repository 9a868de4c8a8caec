"""An overloaded node's writes share statements: after each one, the writer waits for the GIL."""

import pytest

from everbell.stores.sqlite import SqliteStore
from support.contracts.making import NOW, add_jobs, decision, end, new_job, unclaimed

JOBS = 128
FEW_STATEMENTS = 30


@pytest.fixture
async def store(tmp_path):
    store = await SqliteStore.open(tmp_path / "everbell.db", inline=True)
    yield store
    await store.close()


async def with_few_statements(store, work):
    statements = []
    connection = store._writer._transaction.db
    connection.exec_trace = lambda _, text, __: statements.append(text) or True
    answer = await work
    connection.exec_trace = None
    assert 0 < len(statements) < FEW_STATEMENTS
    return answer


async def test_skipped_slots_retries_and_returned_runs_are_stored_in_batches(store):
    jobs = await add_jobs(store, *(new_job(f"job{number}") for number in range(2 * JOBS)))
    skipping = [
        decision(job, claims=(), unclaimed_slots=(unclaimed(NOW, "skipped"),))
        for job in jobs[:JOBS]
    ]
    decisions = skipping + [decision(job) for job in jobs[JOBS:]]
    answers = await with_few_statements(store, store.decide("n1", decisions, NOW))
    runs = [run for answer in answers for run in answer.runs]
    assert len(runs) == JOBS

    failures = [end(run, state="failed", next_due_us=NOW + 1) for run in runs]
    retries = [
        answer.run for answer in await with_few_statements(store, store.finish(failures, NOW))
    ]
    assert retries == [await store.get_run(run.key) for run in runs]
    assert [attempt.state for attempt in await store.attempts(runs[-1].key)] == ["failed"]

    await with_few_statements(store, store.hand_back(retries, NOW))
    assert {(await store.get_run(run.key)).state for run in runs} == {"queued"}
