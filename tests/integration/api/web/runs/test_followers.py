"""A run's page links the runs that it has started with `then`."""

import pytest

from everbell.core.pipelines.chains import followers
from everbell.domain.times import US
from support.contracts.making import decision, end


@pytest.mark.parametrize("duration_s", [1, 600])
async def test_the_page_of_a_run_lists_its_follower_however_long_it_took(world, admin, duration_s):
    await world.job(name="upload")
    created = await world.job(name="dump", schedule="@every 24h", then=[{"job": "upload"}])
    job = await world.store.get_job(created["id"])
    slot_us = job.next_slot_us
    [decided] = await world.store.decide("n", [decision(job, next_us=slot_us + US)], slot_us)
    [run] = decided.runs
    finished_us = slot_us + duration_s * US
    [follower] = await followers(world.store, run, job, "succeeded", finished_us)
    result = end(run, started_us=slot_us, finished_us=finished_us, then=(follower,))
    await world.store.finish([result], finished_us)

    page = await admin.open(f"runs/{run.id}")

    assert "Followed by" in page.html
    assert follower.key.id in page.html
