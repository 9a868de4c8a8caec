"""How a node notices what other processes change in the database.

The watcher polls a change counter; `step` is one poll. After a change, it *verifies* the node's
claims. Runs may start only while the last poll is *fresh*: at most a second old, and not
distrusted. It polls every 0.75 s while the node has no runs, and otherwise every 0.1 s.
"""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from everbell.domain.errors import StoreUnavailable
from everbell.engine.job_cache.catalog import Catalog
from everbell.engine.job_cache.planned_holds import PlannedHolds
from everbell.engine.running.change_watcher import ChangeWatcher
from everbell.stores.sqlite import SqliteStore
from support.contracts.making import project
from support.virtual.engine_bench import BASE_US, SimClock, passes, virtually


class CounterStore:
    counter = 0
    polls = 0

    async def change_counter(self):
        self.polls += 1
        return self.counter


def make_watcher(store, *, catalog=None, verify=None, unstarted_runs=()) -> ChangeWatcher:
    return ChangeWatcher(
        SimClock(BASE_US),
        store,
        catalog=catalog or AsyncMock(spec=Catalog, allowed_hosts=AsyncMock()),
        claims=AsyncMock(has_unreturned=lambda: False, verify=verify or AsyncMock()),
        inflight=Mock(running={}, unstarted=lambda: len(unstarted_runs)),
        lingering=Mock(),
        outlived_programs=Mock(),
        planned_holds=AsyncMock(spec=PlannedHolds),
        wake_loop=Mock(),
        start_ready=Mock(),
        has_wakeups=True,
    )


def test_claims_are_verified_after_a_change_until_that_succeeds_and_on_request():
    async def story():
        store = CounterStore()
        verify = AsyncMock(side_effect=[StoreUnavailable("away"), None, None])
        watcher = make_watcher(store, verify=verify)

        # Nothing has changed.
        await watcher.step()
        assert verify.await_count == 0

        # After a change, the first verification fails. Only the next poll repeats it.
        store.counter = 5
        with pytest.raises(StoreUnavailable):
            await watcher.step()
        await watcher.step()
        await watcher.step()
        assert verify.await_count == 2

        # A request needs no change.
        watcher.verify_soon()
        await watcher.step()
        assert verify.await_count == 3

    virtually(story())


async def test_a_requested_verification_that_fails_is_repeated_at_the_next_poll():
    verify = AsyncMock(side_effect=[StoreUnavailable("away"), None])
    watcher = make_watcher(CounterStore(), verify=verify)
    watcher.verify_at_next_poll()
    with pytest.raises(StoreUnavailable):
        await watcher.step()

    await watcher.step()

    assert verify.await_count == 2


def test_a_watcher_polls_rarely_without_runs_and_often_as_soon_as_one_is_claimed():
    async def story():
        store, unstarted_runs = CounterStore(), []
        watcher = make_watcher(store, unstarted_runs=unstarted_runs)

        watcher.start(lambda *_: None)
        await passes(5.2)
        assert store.polls == 7  # at 0, 0.75, ..., 4.5 s; the next would be at 5.25 s
        assert watcher.is_fresh()

        store.polls = 0
        unstarted_runs.append("a run")
        watcher.on_claimed()
        await passes(0.01)
        assert store.polls == 1

        store.polls = 0
        await passes(1)
        assert store.polls >= 9  # one every 0.1 s
        assert watcher.is_fresh()
        await watcher.stop()

    virtually(story())


def test_a_poll_during_which_the_database_refuses_a_start_is_not_fresh_but_the_next_is():
    async def story():
        verify = AsyncMock()
        watcher = make_watcher(AsyncMock(), verify=verify)

        # The node calls `distrust` when a start is refused. Let that happen within a poll.
        watcher.verify_soon()
        verify.side_effect = watcher.distrust
        await watcher.step()
        assert not watcher.is_fresh()

        verify.side_effect = None
        await watcher.step()
        assert watcher.is_fresh()

    virtually(story())


async def test_the_next_poll_notices_the_new_name_of_a_project():
    store = SqliteStore.in_memory()
    shop = await store.add_project(project("shop"))
    catalog = Catalog(store, {})
    await catalog.project(shop.id)  # caches the old name
    watcher = make_watcher(store, catalog=catalog)
    await watcher.step()

    await store.change_project(replace(shop, name="market"))
    await watcher.step()

    cached = await catalog.project(shop.id)
    assert cached.name == "market"
