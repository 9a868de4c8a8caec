"""The labels of a job's chart count what the chart shows."""

import pytest


@pytest.mark.parametrize(
    ("runs", "label"), [(0, "No past runs"), (1, "Last run"), (3, "Last 3 runs")]
)
async def test_the_label_counts_the_past_runs(world, admin, runs, label):
    await world.job(schedule=None)
    for _ in range(runs):
        run = (await world.local.post("/jobs/1/runs", {})).data
        await world.local.post(f"/runs/{run['id']}/cancel", {})

    page = await admin.open("jobs/1")

    assert f"<span>{label}</span>" in page.html


@pytest.mark.parametrize(
    ("schedule", "label"),
    [(None, "None planned"), ("0 0 0 1 1 * 2090", "Next run"), ("@hourly", "Next 12")],
)
async def test_the_label_counts_the_coming_runs(world, admin, schedule, label):
    await world.job(schedule=schedule)

    page = await admin.open("jobs/1")

    assert f"<span>{label}</span>" in page.html
