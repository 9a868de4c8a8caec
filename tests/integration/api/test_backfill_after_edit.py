"""A nightly job has succeeded on 3 February at 02:00, and then gets another time."""

import pytest

from everbell.domain.times import DAY_US
from everbell.ports.store import RunFilter
from support.databases.expiring import succeed_next_slot


async def backfill_after_edit(world, schedule, first, last):
    job = await world.job(name="nightly", schedule="0 2 * * *")
    first_us = (await world.store.get_job(job["id"])).next_slot_us
    await succeed_next_slot(world, job["id"], following_slot_us=first_us + 9 * DAY_US)
    world.clock.us = first_us + 3 * DAY_US
    await world.local.patch("/jobs/nightly", {"schedule": schedule})
    return await world.local.post("/jobs/nightly/backfill", {"from": first, "to": last})


@pytest.mark.parametrize(
    ("schedule", "first", "last"),
    [
        ("0 3,15 * * *", "2026-02-03T02:30:00Z", "2026-02-03T04:00:00Z"),
        ("0 1,13 * * *", "2026-02-03T00:00:00Z", "2026-02-03T01:30:00Z"),
    ],
    ids=["just after it", "just before it"],
)
async def test_a_range_beside_a_success_is_refused(world, schedule, first, last):
    response = await backfill_after_edit(world, schedule, first, last)

    assert "would repeat work that has succeeded" in response.text
    assert await world.store.list_runs(RunFilter(states=("queued",)), 10) == []


async def test_another_night_can_be_backfilled(world):
    await backfill_after_edit(world, "0 3,15 * * *", "2026-02-04T02:30:00Z", "2026-02-04T04:00:00Z")

    assert len(await world.store.list_runs(RunFilter(states=("queued",)), 10)) == 1
