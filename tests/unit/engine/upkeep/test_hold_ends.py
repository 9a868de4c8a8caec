"""Holds that end at a given time."""

import asyncio
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from everbell.engine.job_cache.planned_holds import PlannedHolds
from everbell.engine.upkeep.holds import HoldEnds
from everbell.stores.sqlite import SqliteStore
from support.contracts.making import NOW, SEC, add_job, hold
from support.memory_store import MemoryStore


class Clock:
    """A node's clock that is right, or known to be wrong."""

    us = NOW
    is_right = True

    def agrees_with_database(self):
        return self.is_right

    def certain_us(self):
        return self.us

    now_us = certain_us

    def monotonic(self):
        return self.us / SEC


@pytest.fixture(params=["memory", "sqlite"])
async def store(request):
    opened = MemoryStore() if request.param == "memory" else SqliteStore.in_memory()
    yield opened
    await opened.close()


def service(store, clock, changes=lambda: None):
    on_released = Mock()
    made = HoldEnds(
        clock, store, on_released, changes, planned_holds=PlannedHolds(clock, store, Mock())
    )
    return made, on_released


async def test_a_hold_ends_at_its_time_by_its_choice(store):
    clock = Clock()
    job = await add_job(store, cursor=NOW + SEC)
    kept = await store.add_hold(hold("project", job.project_id))
    timed = replace(hold("job", job.id), until_us=NOW + 5 * SEC, then="once")
    timed = await store.add_hold(timed)
    assert (await store.list_holds())[1] == timed
    ends, on_released = service(store, clock)
    assert await ends.step() == 1.0
    clock.us = NOW + 4_500_000
    assert await ends.step() == 0.5
    assert len(await store.list_holds()) == 2
    assert on_released.call_count == 0
    clock.us = NOW + 60 * SEC
    await ends.step()
    assert await store.list_holds() == [kept]
    assert on_released.call_count == 1
    await store.release(kept.id, "skip", NOW + 60 * SEC)
    (found,) = await store.due(NOW + SEC, 10)
    # Slots after the end were not held, though the node came late.
    assert [(one.choice, one.until_us) for one in found.releases] == [
        ("once", NOW + 5 * SEC),
        ("skip", NOW + 60 * SEC),
    ]
    (entry,) = await store.list_audit(None, 10)
    assert entry.who == "everbell"
    assert entry.what == "hold.end.once"
    assert entry.project_id == 1
    assert entry.target == str(timed.id)


async def test_of_two_nodes_one_ends_it(store):
    clock = Clock()
    job = await add_job(store)
    await store.add_hold(replace(hold("job", job.id), until_us=NOW, then="each"))
    both = [service(store, clock), service(store, clock)]
    await asyncio.gather(*(one.step() for one, _ in both))
    assert await store.list_holds() == []
    assert len(await store.list_audit(None, 10)) == 1


async def test_no_hold_ends_by_a_clock_that_is_not_right(store):
    clock = Clock()
    job = await add_job(store, cursor=NOW + SEC)
    await store.add_hold(replace(hold("job", job.id), until_us=NOW - SEC, then="once"))
    ends, _ = service(store, clock)
    clock.is_right = False
    assert await ends.step() == 1.0
    assert len(await store.list_holds()) == 1
    clock.is_right = True
    await ends.step()
    assert await store.list_holds() == []


@pytest.mark.parametrize("counter_moves", [True, False])
async def test_holds_are_read_again_after_a_change_or_a_while(store, counter_moves):
    clock, changes = Clock(), Mock(return_value=1)
    ends, on_released = service(store, clock, changes)
    await ends.step()
    await store.add_hold(replace(hold(), until_us=NOW))
    await ends.step()
    assert not on_released.called
    if counter_moves:
        changes.return_value = 2
    else:
        clock.us += 31 * SEC
    await ends.step()
    assert await store.list_holds() == []
