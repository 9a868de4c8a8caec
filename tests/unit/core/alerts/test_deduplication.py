"""What an alert reports if a write is repeated, or if its state lags behind the job."""

import pytest
from msgspec.structs import replace

from everbell.core.alerts.deduplication import AlertStates
from everbell.domain.alerts.alert_state import AlertState
from everbell.domain.job import NotifyAction
from everbell.domain.run import RetryDecision
from everbell.stores.sqlite import SqliteStore
from support.contracts.making import NOW, SEC, add_job, claim, decision, end

ALERT = NotifyAction(to=("ops@example.com",), on=("failure", "recovered"))
SUCCESS = RetryDecision(state="succeeded", failures="reset")


@pytest.fixture
async def store():
    store = SqliteStore.in_memory()
    yield store
    await store.close()


@pytest.fixture
async def alert(store):
    return await add_job(store, "ops", cursor=None, action=ALERT)


@pytest.fixture
async def job(store):
    return await add_job(store, "export")


@pytest.fixture
async def run(store, job):
    claimed = decision(job, next_us=NOW + 60 * SEC, claims=(claim(NOW),))
    [decided] = await store.decide("n1", [claimed], NOW)
    return decided.runs[0]


async def read(store, job):
    return await AlertStates.read(store, job, NOW + 2 * SEC)


async def test_a_repeated_write_reports_the_same_recovery_again(store, alert, job, run):
    states = await read(store, job)
    await states.note(alert, AlertState(on="recovered", run=run.id, at_us=NOW))

    states = await read(store, job)

    assert await states.on_end(alert, run, SUCCESS) == ("recovered", 0)


async def test_a_recovery_that_release_1_0_reported_only_closes_the_state(store, alert, job, run):
    states = await read(store, job)
    await states.note(alert, AlertState(on="failure", run="earlier", at_us=NOW, is_counted=True))
    await store.finish([end(run, finished_us=NOW + SEC)], NOW + SEC)
    next_run = replace(run, key=replace(run.key, slot_us=NOW + SEC))

    states = await read(store, job)
    news = await states.on_end(alert, next_run, SUCCESS)

    assert news is None
    assert not (await read(store, job)).is_open(alert)


async def test_a_success_of_a_parked_job_opens_a_lasting_state(store, alert, job, run):
    states = await read(store, replace(job, failures=3, parked="3 failures in a row"))

    news = await states.on_end(alert, run, SUCCESS)

    assert news is None
    lasting = AlertState(on="failure", run=run.id, at_us=NOW + 2 * SEC, is_lasting=True)
    assert (await read(store, job)).of(alert) == lasting


async def test_a_reported_failure_covers_a_later_stall(store, alert, job, run):
    states = await read(store, job)
    await states.note(alert, AlertState(on="failure", run=run.id, at_us=NOW))

    states = await read(store, job)

    assert await states.knows_stall(alert, NOW + SEC)
