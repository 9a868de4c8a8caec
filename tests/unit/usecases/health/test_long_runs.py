"""A run that takes much longer than usual is named, with the number of slots that it blocks.

The tests pass the time to the store, in microseconds. Each job has a slot every minute from `NOW`.
"""

import pytest

from everbell.domain.health.long_run import is_long, usual_s
from everbell.domain.jobs.actions import ExternalAction
from everbell.domain.times import US
from everbell.stores.sqlite import SqliteStore
from everbell.usecases.health.long_runs import long_runs
from support.contracts import making

MINUTE = 60 * US
NOW = making.NOW
STUCK_SINCE = NOW + 3 * MINUTE


def test_a_run_is_long_after_three_times_the_longest_of_the_last_successes():
    assert is_long(running_s=3600, durations_s=[1200, 1100]) is False
    assert is_long(running_s=3601, durations_s=[1200, 1100]) is True


def test_no_run_is_long_in_its_first_minute():
    assert is_long(running_s=59, durations_s=[1]) is False
    assert is_long(running_s=61, durations_s=[1, 1]) is True


def test_without_a_success_a_run_is_long_after_a_day():
    assert is_long(running_s=86_000, durations_s=[]) is False
    assert is_long(running_s=86_401, durations_s=[]) is True


def test_the_usual_duration_is_the_median():
    assert usual_s([1, 2, 100]) == 2
    assert usual_s([]) is None


@pytest.fixture
async def store():
    opened = SqliteStore.in_memory()
    yield opened
    await opened.close()


async def succeed(store, job, *, at_us, took_s):
    run = await making.claimed(store, job, now_us=at_us)
    ended_us = at_us + took_s * US
    await store.finish([making.end(run, started_us=at_us, finished_us=ended_us)], ended_us)


async def start_run(store, job, *, at_us):
    run = await making.claimed(store, job, now_us=at_us)
    await store.mark_running([(run, at_us)])
    return run


async def skip_next_slots(store, job, *, reasons):
    """Skip one slot for each reason."""
    job = await store.get_job(job.id)
    skipped = tuple(
        making.unclaimed(job.next_slot_us + number * MINUTE, "skipped", reason)
        for number, reason in enumerate(reasons)
    )
    next_us = job.next_slot_us + len(reasons) * MINUTE
    decision = making.decision(job, next_us=next_us, unclaimed_slots=skipped)
    await store.decide("n1", [decision], STUCK_SINCE)


@pytest.fixture
async def stuck_run(store):
    """A backup on node n1 in project 1. A job without history runs as long, but isn't stuck."""
    backup = await making.add_job(store, "backup")
    without_history = await making.add_job(store, "other")
    await succeed(store, backup, at_us=NOW, took_s=10)
    await succeed(store, backup, at_us=NOW + MINUTE, took_s=20)
    await succeed(store, backup, at_us=NOW + 2 * MINUTE, took_s=30)

    run = await start_run(store, backup, at_us=STUCK_SINCE)
    await start_run(store, without_history, at_us=STUCK_SINCE)
    await skip_next_slots(store, backup, reasons=["overlap", "overlap", "by_hand"])
    return run


async def test_a_long_run_is_reported_with_its_usual_duration_and_blocked_slots(store, stuck_run):
    after_50_seconds = await long_runs(store, STUCK_SINCE + 50 * US)
    [after_5_minutes] = await long_runs(store, STUCK_SINCE + 5 * MINUTE)

    assert after_50_seconds == ()
    assert after_5_minutes.run.id == stuck_run.id
    assert after_5_minutes.running_s == 300
    assert after_5_minutes.usual_s == 20  # the median of 10, 20 and 30
    assert after_5_minutes.blocked == 2  # only the slots that were skipped for an overlap


async def test_a_long_run_is_not_reported_for_another_node_or_project(store, stuck_run):
    now_us = STUCK_SINCE + 5 * MINUTE

    assert await long_runs(store, now_us, node="n2") == ()
    assert await long_runs(store, now_us, project_ids=(77,)) == ()


async def test_a_run_that_waits_for_a_ping_is_not_long_even_after_a_day(store):
    job = await making.add_job(store, action=ExternalAction(grace_s=7 * 86_400))
    await start_run(store, job, at_us=NOW)
    more_than_a_day_later = NOW + 2000 * MINUTE

    assert await long_runs(store, more_than_a_day_later) == ()
