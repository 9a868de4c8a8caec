"""`job resolve` warns of undone slots, unless the job is about to catch up their work."""

import pytest

from everbell.domain.times import DAY_US
from support.contracts.making import claim, decision, end


@pytest.mark.parametrize(("days_late", "has_warning"), [(10, False), (20, True)])
async def test_a_monthly_job_catches_up_for_half_a_month(memory_world, days_late, has_warning):
    world = memory_world
    job = await world.store.get_job((await world.job(schedule="0 0 3 * *"))["id"])
    february_us = job.next_slot_us
    march_us = february_us + 28 * DAY_US
    decided = decision(job, claims=(claim(february_us),), next_us=march_us)
    [answer] = await world.store.decide("n1", [decided], february_us)
    times = {"started_us": february_us, "finished_us": february_us + 1}
    failed = end(answer.runs[0], state="failed", failures="count", park_after=1, **times)
    await world.store.finish([failed], february_us)
    world.clock.us = march_us + days_late * DAY_US

    response = await world.local.post(f"/jobs/{job.id}/resolve", {})

    assert response.status == 200
    assert ("everbell failed retry" in response.text) == has_warning
