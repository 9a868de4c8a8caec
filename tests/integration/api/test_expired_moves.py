"""A backfill of a slot whose run was moved to an earlier day, and has left the history.

The slot is on 20 February. Its run is moved to the clock's start, 2 February.
"""

import pytest

from everbell.domain.times import DAY_US
from everbell.ports.store import RunFilter
from support.databases import direct
from support.databases.expiring import expire_history
from support.databases.failing import end_queued

BACKFILL = {"from": "2026-02-20T00:00:00Z", "to": "2026-02-21T00:00:00Z"}


async def expire_moved_run(world, state):
    await world.job(name="vat", schedule="0 6 20 2 *")
    moved = await world.local.post("/jobs/vat/run-instead", {})
    assert moved.status < 300, moved.text
    await end_queued(world.store, world.clock.us, state)
    await expire_history(world, world.clock.us + 35 * DAY_US)


async def queued_runs(world):
    return len(await world.store.list_runs(RunFilter(states=("queued",)), 10))


@pytest.mark.parametrize(("state", "new_runs"), [("failed", 1), ("succeeded", 0)])
async def test_the_result_of_an_expired_moved_run_decides(world, state, new_runs):
    await expire_moved_run(world, state)

    response = await world.local.post("/jobs/vat/backfill", BACKFILL)

    assert response.status < 300, response.text
    assert await queued_runs(world) == new_runs


async def test_a_backfill_is_refused_if_the_result_of_a_moved_run_is_unknown(world):
    await expire_moved_run(world, "failed")
    await direct.execute(world.store, "DELETE FROM run_summaries")

    response = await world.local.post("/jobs/vat/backfill", BACKFILL)

    assert "its result is unknown" in response.text
    assert await queued_runs(world) == 0
