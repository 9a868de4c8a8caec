"""Skipping, moving and undoing act on the run that the page or the command names."""

import pytest

from everbell.domain.times import DAY_US, US, iso

HOUR_US = 3600 * US
SKIP = "Skip or move it"


@pytest.fixture
async def slot_us(world):
    """Create the daily job `a`, and return its next slot, which is in a day."""
    job = await world.job(name="a", schedule="@every 24h")
    return (await world.store.get_job(job["id"])).next_slot_us


async def starts(world):
    """Return the times at which `a` will start, up to its second slot."""
    query = f"job=a&to={iso(world.clock.us + 2 * DAY_US + 1)}"
    runs = (await world.local.get(f"/next-runs?{query}")).data["runs"]
    return [run["at"] for run in runs if run["state"] == "planned"]


async def move(world, at_us, **fields):
    return await world.local.post("/jobs/a/run-instead", {"at": iso(at_us), **fields})


async def test_a_second_move_corrects_the_first(world, admin, slot_us):
    await move(world, slot_us + HOUR_US)
    await admin.open("jobs/a/skip")

    await admin.press(SKIP, at=iso(slot_us + 2 * HOUR_US))

    assert await starts(world) == [iso(slot_us + 2 * HOUR_US), iso(slot_us + DAY_US)]


async def test_a_skip_after_a_move_skips_the_moved_run(world, slot_us):
    await move(world, slot_us + HOUR_US)

    await world.local.post("/jobs/a/skip-next")

    assert await starts(world) == [iso(slot_us + DAY_US)]


async def test_a_move_can_be_corrected_by_its_slot_after_that_has_passed(world, slot_us):
    await move(world, slot_us + 3 * HOUR_US)
    world.clock.us = slot_us + HOUR_US

    await move(world, slot_us + 4 * HOUR_US, slot=iso(slot_us))

    assert (await starts(world))[:2] == [iso(slot_us + 4 * HOUR_US), iso(slot_us + DAY_US)]


async def test_a_form_that_stayed_open_skips_no_later_run(world, admin):
    await world.job(name="a", schedule="@every 1h")
    await admin.open("jobs/a/skip")
    world.clock.us += HOUR_US + US

    await admin.press(SKIP)

    assert admin.page.status == 422
    assert "too late" in admin.page.text
    assert (await world.local.get("/runs?job=a")).data == []


async def test_a_form_asks_again_if_its_run_was_moved_meanwhile(world, admin, slot_us):
    await admin.open("jobs/a/skip")
    await move(world, slot_us + HOUR_US)

    await admin.press(SKIP)

    assert "has changed since" in admin.page.text
    assert (await starts(world))[0] == iso(slot_us + HOUR_US)


@pytest.mark.parametrize("change", ["skip-next", "run-instead"])
async def test_the_page_of_the_job_undoes_a_skip_or_a_move(world, admin, slot_us, change):
    body = {"at": iso(slot_us + HOUR_US)} if change == "run-instead" else {}
    await world.local.post(f"/jobs/a/{change}", body)
    await admin.open("jobs/a")

    await admin.click(
        next(label for label in admin.page.links if label.startswith("Undo the skip"))
    )
    await admin.press("Run it as planned")

    assert await starts(world) == [iso(slot_us), iso(slot_us + DAY_US)]
    assert (await world.local.get("/runs?job=a")).data == []


async def test_a_move_whose_run_has_started_stays(world, slot_us):
    await world.local.post("/jobs/a/run-instead")
    await world.store.take_queued("n1", world.clock.us, 1)

    refused = await world.local.post("/jobs/a/unskip")

    assert refused.status == 409
    assert await starts(world) == [iso(slot_us + DAY_US)]


async def test_a_skip_asks_first_if_another_job_needs_the_run(world, admin, slot_us):
    await world.job(name="report", schedule="@every 24h", needs={"jobs": ["a"]})
    await admin.open("jobs/a/skip")

    await admin.press(SKIP)
    assert "so it is skipped too" in admin.page.text
    assert (await starts(world))[0] == iso(slot_us)

    await admin.press("Skip anyway")
    assert await starts(world) == [iso(slot_us + DAY_US)]


@pytest.mark.parametrize(("hours", "asks"), [(1, False), (10, True)])
async def test_a_move_asks_if_another_job_would_give_up(world, admin, slot_us, hours, asks):
    await world.job(name="report", schedule="@every 24h", needs={"jobs": ["a"]})
    await admin.open("jobs/a/skip")

    await admin.press(SKIP, at=iso(slot_us + hours * HOUR_US))

    assert ("gives up waiting" in admin.page.text) == asks
    assert ((await starts(world))[0] == iso(slot_us)) == asks


@pytest.mark.parametrize("zone", ["UTC", "Asia/Tokyo"])
async def test_adding_a_reason_keeps_a_run_moved(world, admin, slot_us, zone):
    admin.cookies["everbell_zone"] = zone
    moved_us = slot_us // US * US + HOUR_US
    await move(world, moved_us)
    await admin.open("jobs/a/skip")

    await admin.press(SKIP, reason="new disks")

    assert await starts(world) == [iso(moved_us), iso(slot_us + DAY_US)]
    assert "new disks" in (await world.local.get(f"/runs/1-{slot_us}")).text
