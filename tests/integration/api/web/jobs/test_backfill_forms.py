"""The forms that run a pipeline for past times, and cancel those runs."""

import pytest

ACTION = {"kind": "http", "url": "https://example.com/"}
TWO_DAYS = {"from": "2026-01-31T00:00", "to": "2026-02-01T23:00"}


@pytest.fixture
async def form(world, admin):
    """Open the form of `report`, which needs `extract`."""
    await world.job(name="extract", schedule="0 1 * * *", action=ACTION)
    await world.job(name="report", schedule="0 1 * * *", action=ACTION, needs=["extract"])
    await admin.open("jobs/2")
    await admin.click("Catch up on past runs…")


async def states(world):
    runs = (await world.local.get("/runs")).data
    return sorted((run["job"], run["state"]) for run in runs)


async def test_the_first_click_only_shows_the_runs(world, admin, form):
    page = await admin.press("Show the runs", **TWO_DAYS, include="upstream")

    assert "extract: 2 runs" in page.text
    assert await states(world) == []


async def test_the_second_click_queues_the_runs_of_all_steps(world, admin, form):
    await admin.press("Show the runs", **TWO_DAYS, include="upstream")

    page = await admin.press("Start 4 runs")

    assert "Queued 4 runs" in page.text
    assert await states(world) == [("extract", "queued")] * 2 + [("report", "queued")] * 2


async def test_a_changed_range_is_shown_again_before_anything_starts(world, admin, form):
    await admin.press("Show the runs", **TWO_DAYS, include="upstream")

    page = await admin.press("Start 4 runs", **{"from": "2026-01-30T00:00"})

    assert "Start 6 runs" in page.text
    assert await states(world) == []


async def test_a_backfill_is_cancelled_from_the_form_of_any_of_its_jobs(world, admin, form):
    await admin.press("Show the runs", **TWO_DAYS, include="upstream")
    await admin.press("Start 4 runs")

    await admin.open("jobs/1/backfill")
    await admin.click("Cancel it…")
    await admin.press("Cancel the runs")

    assert await states(world) == []


async def test_the_preview_says_when_it_stops_at_its_maximum(world, admin):
    await world.job(name="sync", schedule="0 * * * *", action=ACTION)
    await admin.open("jobs/1/backfill")

    page = await admin.press("Show the runs", **TWO_DAYS | {"from": "2026-01-28T00:00"})

    assert "that is the maximum, so repeat it for 20 more" in page.text


async def test_the_preview_names_the_runs_that_a_person_has_skipped(world, admin):
    await world.job(name="sync", schedule="45 * * * *", action=ACTION)
    await world.local.post("/jobs/1/skip-next")
    world.clock.us += 10 * 60_000_000
    await admin.open("jobs/1/backfill")

    page = await admin.press("Show the runs", **{"from": "2026-02-02T01:00"})

    assert "includes 1 run that a person has skipped" in page.text
    assert "Queued 2 runs" in (await admin.press("Start 2 runs")).text


@pytest.mark.parametrize(("length", "marks"), [(1000, 1), (1001, 0)])
async def test_a_run_is_marked_as_done_unless_the_reason_is_too_long(
    world, admin, form, length, marks
):
    await admin.press("Show the runs", **TWO_DAYS)
    await admin.press("Start 2 runs")
    run_id = (await world.local.get("/runs")).data[0]["id"]
    await world.local.post(f"/runs/{run_id}/cancel")
    await admin.open(f"runs/{run_id}/mark-done")

    await admin.press("Mark as done", reason="x" * length)

    assert (await states(world)).count(("report", "succeeded")) == marks


async def test_the_preview_says_that_a_watched_job_starts_nothing(world, admin):
    await world.job(name="backup", schedule="0 1 * * *", action={"kind": "external"})
    await admin.open("jobs/backup/backfill")

    page = await admin.press("Show the runs", **TWO_DAYS)

    assert "starts nothing" in page.text
    assert await states(world) == []
