"""The page that checks that each planned run has a record."""

import pytest

from everbell.domain.times import MINUTE_US
from everbell.usecases import recent
from support.contracts.making import SEC
from support.databases.owing import OWES_LATEST, STEP_US, record_slots


async def add_job(world, name, *states):
    job = await world.job(name=name, **OWES_LATEST)
    world.clock.us += len(states) * STEP_US + 10 * SEC
    await record_slots(world.store, job["id"], world.clock.us, *states)


@pytest.mark.parametrize("path", ["runs", "report", "jobs/1"])
async def test_the_check_is_linked(world, admin, path):
    await world.job()
    await admin.open(path)

    page = await admin.click("Check of planned runs")

    assert "/account" in page.url


@pytest.mark.parametrize("query", ["job=2", "name=sync"])
async def test_the_check_of_a_job_matches_verify(world, admin, query):
    await add_job(world, "export", "succeeded")
    await add_job(world, "sync", "succeeded", "failed")

    page = await admin.open(f"account?{query}")

    assert (await world.local.get("/verify?job=2")).data["slots"] == 2
    assert "Planned 2 " in page.text


@pytest.mark.parametrize(
    ("times", "reason"),
    [
        ("from=1h&to=2h", "before"),
        ("from=2026-03-01T00:00Z&to=2026-03-02T00:00Z", "in the future"),
        ("from=900d&to=800d", "before the history"),
    ],
)
async def test_a_range_that_cannot_be_checked_is_refused(world, admin, times, reason):
    await world.job()

    page = await admin.open(f"account?{times}")
    response = await world.local.get(f"/verify?{times}")

    assert page.invalid
    assert reason in page.text
    assert response.status == 422


async def test_a_range_that_begins_before_the_history_names_the_unchecked_part(world, admin):
    await add_job(world, "export", "succeeded")

    page = await admin.open("account?from=900d")

    assert "Earlier runs weren't checked" in page.text


async def test_the_check_does_not_keep_the_result_of_a_catch_up(world, admin):
    job = await world.job(**OWES_LATEST)
    world.clock.us += STEP_US + 10 * SEC
    await admin.open("account")
    for entry in world.services.recent._entries.values():  # as if the busy node had been slow
        entry.cost_s = 1.0
        entry.fresh_until_s = world.clock.monotonic() + 1000 * recent.REST
    await record_slots(world.store, job["id"], world.clock.us, "succeeded")
    world.clock.us += MINUTE_US

    page = await admin.open("account")

    assert "Succeeded 1 " in page.text
