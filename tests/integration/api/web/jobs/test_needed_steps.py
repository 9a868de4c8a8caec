"""A change to one step of a pipeline says what it does to the other steps."""

import pytest

from everbell.domain.run import RunKey
from everbell.ports.store import RunFilter
from support.callers.diamond import job_body
from support.contracts.making import claim, decision, end


@pytest.fixture(autouse=True)
async def _pipeline(world):
    steps = [job_body("extract"), job_body("load", "extract"), job_body("report", "load")]
    await world.local.post("/jobs", steps)


async def enabled(world):
    return [job["name"] for job in (await world.local.get("/jobs")).data if job["enabled"]]


async def test_disabling_a_needed_job_asks_first(world, admin):
    await admin.open("jobs")

    page = await admin.press("Disable", job="1")
    assert "load needs extract" in page.text
    assert "extract" in await enabled(world)

    await admin.press("Disable anyway")
    assert "extract" not in await enabled(world)


async def test_a_whole_pipeline_is_disabled_without_a_further_question(world, admin):
    await admin.open("selected/disable?job=1,2,3")

    page = await admin.press("Disable 3 jobs")

    assert await enabled(world) == []
    assert "needs extract" not in page.text


async def test_a_script_that_disables_a_needed_job_gets_one_warning(world):
    response = await world.local.post("/jobs/extract/disable")

    assert response.status == 200
    assert sum("`load` needs `extract`" in note for note in response.json()["notes"]) == 1


async def test_a_skip_names_the_indirect_steps_too(admin):
    await admin.open("jobs/extract/skip")

    page = await admin.press("Skip or move it")

    assert "run of load" in page.text
    assert "run of report" in page.text


async def test_the_retry_of_a_step_says_that_its_needed_run_is_still_skipped(world, admin):
    load = await world.store.get_job(2)
    slot_us = load.next_slot_us
    await world.local.post("/jobs/extract/skip-next")
    world.clock.us = slot_us + 1
    decided = decision(load, claims=(claim(slot_us),), next_us=slot_us + 3_600_000_000)
    [answer] = await world.store.decide("n1", [decided], slot_us)
    skipped = end(answer.runs[0], state="skipped", reason="needs", started_us=None)
    await world.store.finish([skipped], slot_us)
    await admin.open(f"runs/{RunKey(slot_us, 2).id}")

    page = await admin.press("Retry")

    assert "will be skipped too" in page.text
    assert page.links["Open the run"] == f"/ui/runs/{RunKey(slot_us, 1).id}"
    assert await world.store.list_runs(RunFilter(states=("queued",)), 9) == []
