"""A date stands for the only slot of its day when work is marked as done.

No node runs here, so the slots that pass stay undecided, as during a hold.
"""

from everbell.domain.times import DAY_US

ACTION = {"kind": "http", "url": "https://example.com/"}


async def test_the_api_marks_the_slot_of_a_date_in_the_jobs_zone(world):
    await world.job(name="export", schedule="0 1 * * *", timezone="Asia/Tokyo", action=ACTION)
    world.clock.us += 3 * DAY_US

    answer = await world.local.post("/jobs/export/mark-done", {"slot": "2026-02-04"})

    assert answer.data["state"] == "succeeded"
    assert answer.data["slot"] == "2026-02-03T16:00:00Z"
