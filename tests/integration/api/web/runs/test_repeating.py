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
        ("runs/{id}", "Repeat the work"),
        ("jobs/1?at={at}", "Repeat the work"),
        ("jobs/2?at={at}", "Repeat the work of export"),
    ],
    ids=["run", "timeline", "graph"],
)
async def test_a_page_repeats_work_that_is_done(world, admin, path, button):
    run = await ended_slot(world, "succeeded")
    await admin.open(path.format(id=run.id, at=iso(run.key.slot_us)))

    await admin.press(button)

    assert len(await queued(world)) == 1


async def test_a_second_click_on_retry_starts_nothing(world, admin):
    run = await ended_slot(world, "failed")
    await admin.open(f"runs/{run.id}")
    await world.local.post(f"/runs/{run.id}/retry")

    page = await admin.press("Retry")

    assert "is already doing this work" in page.text
    assert len(await queued(world)) == 1
