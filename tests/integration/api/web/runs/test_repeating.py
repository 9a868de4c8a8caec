"""A page offers to repeat work that is done, and never leads to a refused retry."""

import pytest

from everbell.domain.times import iso
from support.contracts.making import decision, end


async def ended_slot(world, state):
    """Return the run of a slot of `export`, which `report` needs."""
    await world.job(name="export", schedule="0 6 * * *")
    await world.job(name="report", schedule="0 6 * * *", needs={"jobs": ["export"]})
    job = await world.store.get_job(1)
    slot_us = job.next_slot_us
    [decided] = await world.store.decide("n1", [decision(job, next_us=2 * slot_us)], slot_us)
    [run] = decided.runs
    result = end(run, state=state, started_us=slot_us, finished_us=slot_us + 1)
    await world.store.finish([result], slot_us)
    world.clock.us = slot_us + 1_000_000
    return run


async def queued(world):
    return (await world.local.get("/runs?state=queued&job=export")).data


@pytest.mark.parametrize(
    ("path", "button"),
    [
        ("runs/{id}", "Repeat the work…"),
        ("jobs/1?at={at}", "Repeat the work…"),
        ("jobs/2?at={at}", "Repeat the work of export"),
    ],
    ids=["run", "timeline", "graph"],
)
async def test_a_page_repeats_work_that_is_done_after_asking(world, admin, path, button):
    run = await ended_slot(world, "succeeded")
    await admin.open(path.format(id=run.id, at=iso(run.key.slot_us)))

    await admin.press(button)
    assert await queued(world) == []

    await admin.press("Repeat anyway")
    assert len(await queued(world)) == 1


async def test_a_second_click_on_retry_starts_nothing(world, admin):
    run = await ended_slot(world, "failed")
    await admin.open(f"runs/{run.id}")
    await world.local.post(f"/runs/{run.id}/retry")

    page = await admin.press("Retry")

    assert "is already doing this work" in page.text
    assert len(await queued(world)) == 1


@pytest.mark.parametrize("path", ["runs/{id}", "jobs/1?at={at}"], ids=["run", "timeline"])
async def test_a_page_offers_no_repeat_while_a_retry_is_under_way(world, admin, path):
    run = await ended_slot(world, "failed")
    await world.local.post(f"/runs/{run.id}/retry")

    page = await admin.open(path.format(id=run.id, at=iso(run.key.slot_us)))

    assert "export" in page.text
    assert "Repeat the work" not in page.text


async def test_run_now_beside_a_failed_step_asks_and_offers_its_retry(world, admin):
    run = await ended_slot(world, "failed")
    await admin.open("jobs/export")

    await admin.press("Run now")
    assert await queued(world) == []

    await admin.click("Retry the scheduled run…")
    await admin.press("Retry")
    assert [retry["slot"] for retry in await queued(world)] == [iso(run.key.slot_us)]


async def test_run_anyway_starts_one_run_and_does_not_warn_again(world, admin):
    await ended_slot(world, "failed")
    await admin.open("jobs/export")
    await admin.press("Run now")

    page = await admin.press("Run anyway")

    assert len(await queued(world)) == 1
    assert "Warning" not in page.text


async def test_a_script_runs_the_failed_step_and_gets_a_note(world):
    await ended_slot(world, "failed")

    response = await world.local.post("/jobs/export/runs")

    assert len(await queued(world)) == 1
    assert "a manual run doesn't count for `report`" in response.json()["notes"][0]


async def test_selected_jobs_wait_for_the_answer_together(world, admin):
    await ended_slot(world, "failed")
    await world.job(name="other")
    await admin.open("jobs")

    await admin.press("Run now", job=["3", "1"])
    assert (await world.local.get("/runs?state=queued")).data == []

    await admin.press("Run anyway")
    assert len((await world.local.get("/runs?state=queued")).data) == 2


async def test_a_skipped_run_that_is_still_ahead_offers_no_retry(world, admin):
    await world.job(name="export")
    skipped = (await world.local.post("/jobs/export/skip-next")).data["skipped"]

    page = await admin.open(f"runs/{skipped['id']}")

    assert "Retry" not in page.text
    assert "Undo the skip…" in page.links


async def test_a_cancelled_future_run_offers_no_retry(world, admin):
    await world.job(name="export")
    run = (await world.local.post("/jobs/export/runs", {"at": "2h"})).data
    await world.local.post(f"/runs/{run['id']}/cancel")

    assert "Retry" not in (await admin.open(f"runs/{run['id']}")).text


async def test_run_now_of_a_watched_job_asks_first(world, admin):
    await world.job(name="export", action={"kind": "external"})
    await admin.open("jobs/export")

    page = await admin.press("Run now")

    assert "starts nothing" in page.text
    assert await queued(world) == []
