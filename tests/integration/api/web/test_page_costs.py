"""The statements of a list don't grow with its rows."""

import inspect
from collections import Counter

import pytest

from everbell.domain.ledger.decision import Claim
from everbell.usecases.ledger import verify
from support.contracts.making import add_jobs, decision, end, new_job

HOUR_US = 3_600_000_000
DAY_US = 24 * HOUR_US
SITUATIONS = ["healthy", "never ran", "failing", "overdue", "overdue retry"]


class CountingStore:
    """Counts the calls of a store's asynchronous methods."""

    def __init__(self, store):
        self._store = store
        self.calls = Counter()

    def __getattr__(self, name):
        method = getattr(self._store, name)
        if not callable(method):
            return method

        def call(*args, **named):
            answer = method(*args, **named)
            if inspect.isawaitable(answer):
                self.calls[name] += 1
            return answer

        return call


@pytest.fixture
def world(memory_world):
    """SQLite in memory answers at once, so concurrent calls are always merged alike."""
    return type(memory_world)(CountingStore(memory_world.store))


async def add_daily_jobs(world, numbers, situation):
    """Add jobs whose last slot was two hours ago."""
    slot_us = world.clock.us - 2 * HOUR_US
    cursor_us = slot_us + DAY_US if situation == "never ran" else slot_us
    new_jobs = [
        new_job(f"job-{number}", cursor=cursor_us, schedule="40 0 * * *") for number in numbers
    ]
    await add_jobs(world.store)  # only the project
    jobs = await world.store.add_jobs(new_jobs, min(cursor_us, world.clock.us) - HOUR_US)
    if situation in {"never ran", "overdue"}:
        return

    claims = (Claim(slot_us=slot_us, due_us=slot_us, trigger="schedule", max_active=None),)
    decisions = [decision(job, next_us=slot_us + DAY_US, claims=claims) for job in jobs]
    result = {
        "healthy": {},
        "failing": {"state": "failed", "failures": "count"},
        "overdue retry": {"state": "failed", "next_due_us": slot_us + HOUR_US},
    }[situation]
    ends = [
        end(decided.runs[0], started_us=slot_us, finished_us=slot_us + 1, **result)
        for decided in await world.store.decide("n1", decisions, slot_us)
    ]
    await world.store.finish(ends, slot_us + 1)


async def calls_by_size(world, situation, read, sizes=(5, 40)):
    """Return the store calls of ``read`` with few jobs, and with many."""
    few, many = sizes
    calls = []
    for numbers in (range(few), range(few, many)):
        await add_daily_jobs(world, numbers, situation)
        await read()  # the first request also fills caches
        world.store.calls.clear()
        await read()
        calls.append(dict(world.store.calls))
    return calls


@pytest.mark.parametrize("situation", SITUATIONS)
async def test_the_list_of_jobs(world, admin, situation):
    few, many = await calls_by_size(world, situation, lambda: admin.open("jobs?size=100"))

    assert many == few


@pytest.mark.parametrize("situation", SITUATIONS)
async def test_the_overview(world, admin, situation, monkeypatch):
    monkeypatch.setattr(verify, "FEW_FROM", 2)  # the check of the totals reads both sizes alike

    few, many = await calls_by_size(world, situation, admin.open, sizes=(3, 10))

    assert many == few


async def test_the_release_of_a_hold(world, admin):
    hold = (await world.local.post("/holds", {"scope": "all"})).data
    path = f"holds/{hold['id']}/release"

    few, many = await calls_by_size(world, "overdue", lambda: admin.open(path), sizes=(3, 10))

    assert many == few


async def test_the_usual_durations_of_the_api(world):
    few, many = await calls_by_size(
        world, "healthy", lambda: world.local.get("/jobs?include=usual_s")
    )

    assert many == few
