"""A run that takes much longer than usual is named, with what it blocks."""

import pytest

from everbell.domain.health.long_run import is_long, usual_s
from everbell.domain.job import US, ExternalAction
from everbell.stores.sqlite import SqliteStore
from everbell.usecases.health.long_runs import long_runs
from support.contracts import making
from support.memory_store import MemoryStore

MINUTE = 60 * US


@pytest.mark.parametrize(
    ("running_s", "durations_s", "long"),
    [
        (59, [1], False),
        (61, [1, 1], True),
        (3600, [1200, 1100], False),
        (3601, [1200, 1100], True),
        (86_000, [], False),
        (86_401, [], True),
    ],
)
def test_long_is_three_times_the_longest_of_the_last_successes(running_s, durations_s, long):
    assert is_long(running_s, durations_s) is long


def test_the_usual_duration_is_the_median():
    assert usual_s([1, 2, 100]) == 2
    assert usual_s([]) is None


@pytest.fixture(params=["memory", "sqlite"])
async def store(request):
    if request.param == "memory":
        opened = MemoryStore()
    else:
        opened = SqliteStore.in_memory()
    yield opened
    await opened.close()


async def test_the_run_its_usual_duration_and_the_slots_that_it_blocks(store):
    backup = await making.add_job(store, "backup")
    other = await making.add_job(store, "other")
    now = making.NOW
    for number in range(3):
        run = await making.claimed(store, backup, now_us=now)
        ended = now + 10 * US * (number + 1)
        await store.finish([making.end(run, started_us=now, finished_us=ended)], ended)
        now += MINUTE
    stuck = await making.claimed(store, backup, now_us=now)
    short = await making.claimed(store, other, now_us=now)
    await store.mark_running([(stuck, now), (short, now)], now)
    job = await store.get_job(backup.id)
    slots = [job.next_slot_us + number * MINUTE for number in range(3)]
    unclaimed_slots = tuple(
        making.unclaimed(slot, "skipped", reason)
        for slot, reason in zip(slots, ("overlap", "overlap", "by_hand"), strict=True)
    )
    await store.decide(
        "n1",
        [making.decision(job, next_us=slots[-1] + MINUTE, unclaimed_slots=unclaimed_slots)],
        now,
    )
    assert await long_runs(store, now + 50 * US) == ()
    (found,) = await long_runs(store, now + 5 * MINUTE)
    assert found.run.id == stuck.id
    assert found.running_s == 300
    assert found.usual_s == 20
    assert found.blocked == 2
    assert await long_runs(store, now + 5 * MINUTE, node="n2") == ()
    assert await long_runs(store, now + 5 * MINUTE, project_ids=(77,)) == ()


async def test_a_run_that_waits_for_a_ping_has_its_own_limit(store):
    job = await making.add_job(store, action=ExternalAction(grace_s=7 * 86_400))
    await store.mark_running([(await making.claimed(store, job), making.NOW)], making.NOW)
    assert await long_runs(store, making.NOW + 2000 * MINUTE) == ()
