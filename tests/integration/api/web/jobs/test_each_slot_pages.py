"""The dashboard and the API keep and show whether each slot of a job counts."""

import pytest

DATED = {"kind": "script", "text": "echo $EVERBELL_DATE"}


async def policies(world):
    return (await world.local.get("/jobs/1?include=policies")).data["policies"]


async def test_the_page_says_why_each_slot_counts(world, admin):
    await world.job(action=DATED, schedule="0 2 * * *")

    page = await admin.open("jobs/1")

    assert "Each slot counts, because the job names its date" in page.text


@pytest.mark.parametrize(("misfire", "counts"), [({}, True), ("latest", False)])
async def test_a_job_that_is_sent_back_keeps_its_meaning(world, misfire, counts):
    await world.job(action=DATED, schedule="0 2 * * *", misfire=misfire)
    job = (await world.local.get("/jobs/1?include=policies")).data

    answer = await world.local.put("/jobs/1", job | {"description": "edited"})

    assert answer.data["description"] == "edited"
    assert (await policies(world))["each_slot_counts"] is counts


@pytest.mark.parametrize(("misfire", "counts"), [({}, True), ("latest", False)])
async def test_saving_the_form_keeps_the_meaning(world, admin, misfire, counts):
    await world.job(action=DATED, schedule="0 2 * * *", misfire=misfire)
    await admin.open("jobs/1/edit")

    await admin.press("Save", window="3d")

    assert (await policies(world))["each_slot_counts"] is counts


async def test_the_form_asks_before_slots_stop_counting(world, admin):
    await world.job(action=DATED, schedule="0 2 * * *")
    await admin.open("jobs/1/edit")

    page = await admin.press("Save", misfire="latest")

    assert "now only the latest does" in page.text
    assert (await policies(world))["each_slot_counts"]


async def test_automatic_takes_back_a_chosen_latest(world, admin):
    await world.job(action=DATED, schedule="0 2 * * *", misfire="latest")
    await admin.open("jobs/1/edit")

    await admin.press("Save", misfire="")

    assert (await policies(world))["reason"] == "date"
