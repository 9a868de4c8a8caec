"""What an alert reports if a write is repeated, or if its state lags behind the job.

An alert state is the last event that an alert has reported about a job. It is open until the job
recovers. A node calls `on_end` just before it stores the end of a run. That returns the news to
report, or None. A stall is work that is overdue.
"""

import pytest
from msgspec.structs import replace

from everbell.core.alerts.deduplication import AlertStates
from everbell.domain.alerts.alert_state import AlertState
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.run import RetryDecision
from everbell.stores.sqlite import SqliteStore
from support.contracts.making import NOW, SEC, add_job, claim, decision, end

ALERT = NotifyAction(to=("ops@example.com",), on=("failure", "recovered"))
SUCCESS = RetryDecision(state="succeeded", failures="reset")
READ_AT = NOW + 2 * SEC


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


async def read_states(store, job):
    return await AlertStates.read(store, job, READ_AT)


async def store_state(store, job, alert, state):
    states = await read_states(store, job)
    await states.note(alert, state)


async def test_a_repeated_write_reports_the_same_recovery_again(store, alert, job, run):
    # The first try has stored the state, but not the end of the run with its message.
    await store_state(store, job, alert, AlertState(on="recovered", run=run.id, at_us=NOW))
    states = await read_states(store, job)

    news = await states.on_end(alert, run, SUCCESS)

    assert news.on == "recovered"
    assert news.failures == 0


async def test_a_recovery_that_release_1_0_reported_only_closes_the_state(store, alert, job, run):
    # A failure was reported. `is_counted` says that the job's counter of failures had it too.
    failure = AlertState(on="failure", run="earlier", at_us=NOW, is_counted=True)
    await store_state(store, job, alert, failure)
    # Release 1.0 then stores a success, and reports it. The counter is 0, but the state stays open.
    await store.finish([end(run, finished_us=NOW + SEC)], NOW + SEC)
    next_run = replace(run, key=replace(run.key, slot_us=NOW + SEC))
    states = await read_states(store, job)

    news = await states.on_end(alert, next_run, SUCCESS)

    states_after = await read_states(store, job)
    assert news is None
    assert not states_after.is_open(alert)


async def test_a_success_of_a_parked_job_is_no_recovery_and_opens_a_state(store, alert, job, run):
    """A parked job stays switched off. So its state `is_lasting`: a success alone can't end it."""
    parked_job = replace(job, failures=3, parked="3 failures in a row")
    states = await read_states(store, parked_job)

    news = await states.on_end(alert, run, SUCCESS)

    stored = (await read_states(store, job)).of(alert)
    assert news is None
    assert stored == AlertState(on="failure", run=run.id, at_us=READ_AT, is_lasting=True)


async def test_a_reported_failure_covers_a_later_stall(store, alert, job, run):
    await store_state(store, job, alert, AlertState(on="failure", run=run.id, at_us=NOW))

    states = await read_states(store, job)

    assert await states.knows_stall(alert, since_us=NOW + SEC)
