"""How a node notices what others change."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from everbell.domain.errors import StoreUnavailable
from everbell.engine.job_cache.catalog import Catalog
from everbell.engine.job_cache.planned_holds import PlannedHolds
from everbell.engine.running.change_watcher import ChangeWatcher
from support.contracts.making import project
from support.memory_store import MemoryStore
from support.virtual.engine_bench import (
    BASE_US,
    SimClock,
    passes,
    virtually,
)


def watcher(store, catalog=None) -> ChangeWatcher:
    return ChangeWatcher(
        SimClock(BASE_US),
        store,
        catalog=catalog or AsyncMock(spec=Catalog),
        claims=AsyncMock(has_unreturned=lambda: False),
        inflight=Mock(running={}, unstarted=lambda: 0),
        lingering=Mock(),
        planned_holds=AsyncMock(spec=PlannedHolds),
        wake_loop=Mock(),
        start_ready=Mock(),
        has_wakeups=True,
    )


def test_the_watcher_looks_again_until_what_changed_was_acted_on():
    class Counting:
        count = 0

        async def change_counter(self):
            return self.count

    async def story():
        store, acts = Counting(), []

        async def act():
            acts.append(True)
            if len(acts) == 1:
                raise StoreUnavailable("away")

        one = watcher(store)
        one._claims.verify = act
        await one.step()
        assert acts == []
        store.count = 5
        with pytest.raises(StoreUnavailable):
            await one.step()
        await one.step()
        await one.step()
        assert len(acts) == 2
        one.verify_soon()
        await one.step()
        assert len(acts) == 3

    virtually(story())


def test_a_watcher_dozes_while_nothing_can_be_cancelled_and_attends_at_once():
    class Counting:
        looks = 0

        async def change_counter(self):
            self.looks += 1
            return 0

    async def story():
        store, busy = Counting(), []
        one = watcher(store)
        one._inflight.unstarted = lambda: len(busy)
        one.start(lambda *_: None)
        await passes(5.2)  # just before the next poll
        assert store.looks == 7
        assert one.is_fresh()
        busy.append(True)
        one.on_claimed()
        await passes(0.01)
        assert store.looks == 8
        await passes(1)
        assert store.looks >= 17
        assert one.is_fresh()
        await one.stop()

    virtually(story())


def test_a_poll_that_began_before_a_start_was_refused_allows_no_more_starts():
    async def story():
        one = watcher(AsyncMock())
        one.verify_soon()
        one._claims.verify.side_effect = one.distrust
        await one.step()
        assert not one.is_fresh()
        one._claims.verify.side_effect = None
        await one.step()
        assert one.is_fresh()

    virtually(story())


async def test_the_next_poll_notices_the_new_name_of_a_project():
    store = MemoryStore()
    shop = await store.add_project(project("shop"))
    catalog = Catalog(store, lambda job: job, {})
    await catalog.project(shop.id)
    changes = watcher(store, catalog)
    await changes.step()
    await store.change_project(replace(shop, name="market"))
    await changes.step()
    assert (await catalog.project(shop.id)).name == "market"
