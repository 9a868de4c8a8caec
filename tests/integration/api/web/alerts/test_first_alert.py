"""The overview leads to a first alert that really covers a job."""

import pytest

ALERT = {"name": "ops", "to": "https://a.example/"}


@pytest.fixture(autouse=True)
async def _job_in_a_named_project(world):
    world.services.checks["notify"] = lambda _: None
    await world.local.post("/projects", {"name": "default"})
    await world.local.post("/projects", {"name": "shop"})
    await world.job(name="backup", project="shop")


async def test_the_overview_asks_until_an_alert_covers_a_job(world, admin):
    await world.job(name="idle", action={"kind": "notify", "to": [ALERT["to"]]}, schedule=None)
    assert "No alert covers a job" in (await admin.open()).text

    await admin.click("Set up an alert")
    page = await admin.press("Create", **ALERT)

    assert "It covers 1 job" in page.text
    assert "Set up an alert" not in (await admin.open()).links


async def test_with_jobs_in_two_projects_the_default_is_preselected(world, admin):
    await world.job(name="first")
    await world.job(name="second")
    await admin.open("alerts/new")

    page = await admin.press("Create", **ALERT)

    assert "It covers 2 jobs" in page.text


async def test_a_new_alert_names_the_projects_that_it_leaves_out(world, admin):
    await world.job(name="first")
    await world.local.post("/projects", {"name": "unused"})
    await admin.open("alerts/new")

    page = await admin.press("Create", **ALERT)

    assert "Warning: no alert reports the failures in 1 other project: shop;" in page.text


async def test_a_key_of_one_project_learns_of_no_other(world, with_key):
    await world.job(name="first")
    person = await with_key(name="own", project="default", scopes=["read", "write"])
    await person.open("alerts/new")

    page = await person.press("Create", **ALERT)

    assert "Created ops" in page.text
    assert "shop" not in page.text


async def test_the_page_names_the_project_and_the_kind_of_address(admin):
    await admin.open("alerts/new")

    page = await admin.press("Create", **ALERT)

    assert "Project shop Sends to Webhook at a.example" in page.text
    assert "//a.example" not in page.html


async def test_quiet_hours_accept_twelve_hour_times(world, admin):
    await admin.open("alerts/new")

    await admin.press("Create", quiet="10pm - 7am", **ALERT)

    assert (await world.local.get("/jobs/2")).data["action"]["quiet"] == "22:00-07:00"


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"name": ""}, "This field is missing. Enter a human-readable name."),
        ({"quiet": "late"}, "This field is 'late'. Use two different times, such as 22:00-07:00."),
    ],
)
async def test_errors_are_whole_sentences(admin, fields, error):
    await admin.open("alerts/new")

    page = await admin.press("Create", **ALERT | fields)

    assert error in page.text
