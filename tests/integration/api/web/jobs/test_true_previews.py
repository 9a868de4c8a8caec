"""A preview shows the times that the job gets, and pages name the zone in which it runs."""

import re

import pytest

TOKYO = "CRON_TZ=Asia/Tokyo 0 9 * * *"
SPREAD = [{"cron": "H H * * *"}, {"cron": "0 5 * * *", "jitter": "10h"}]
NEW = {"name": "a", "argv": "true", "when": "cron"}


def slots(page):
    listed = re.search(r'(?s)<ol class="slots">.*?</ol>', page.html)[0]
    return re.findall(r'datetime="(.+?)"', listed)


@pytest.mark.parametrize("typed", SPREAD)
async def test_a_new_job_runs_at_the_previewed_times(admin, typed):
    await admin.open("jobs/new")
    previewed = slots(await admin.press("Preview", **NEW, **typed))

    created = await admin.press("Create job")

    assert previewed
    assert slots(created) == previewed


@pytest.mark.parametrize("typed", SPREAD)
async def test_an_edited_job_runs_at_the_previewed_times(world, admin, typed):
    await world.job(schedule=None)
    await admin.open("jobs/1/edit")
    previewed = slots(await admin.press("Preview", when="cron", **typed))

    assert slots(await admin.press("Save")) == previewed


async def test_one_form_can_create_a_second_job(world, admin):
    form = await admin.open("jobs/new")
    await admin.press("Create job", name="a", argv="true")
    admin.page = form

    await admin.press("Create job", name="b", argv="true")

    assert len((await world.local.get("/jobs")).data) == 2


async def test_a_form_cannot_choose_the_uuid(world, admin):
    chosen = "01900000-0000-7000-8000-000000000000"
    await admin.open("jobs/new")

    await admin.press("Create job", name="a", argv="true", identity=f"{chosen} made-up")

    assert (await world.local.get("/jobs/a")).data["uuid"] != chosen


@pytest.mark.parametrize("path", ["jobs", "jobs/1"])
async def test_a_page_names_the_zone_in_the_schedule(world, admin, path):
    await world.job(schedule=TOKYO, timezone="America/New_York")

    page = await admin.open(path)

    assert re.search("(09:00,|are in) Asia/Tokyo", page.text)
    assert "America/New_York" not in page.text


async def test_the_preview_names_a_zone_that_replaces_that_of_the_form(admin):
    await admin.open("jobs/new")

    assert "09:00 (Asia/Tokyo)" in (await admin.press("Preview", **NEW, cron=TOKYO)).text


@pytest.mark.parametrize(
    ("schedule", "is_example"), [("H 3 * * *", True), ("0~30 3 * * *", True), ("@hourly", False)]
)
async def test_a_preview_without_a_job_says_that_it_is_an_example(world, schedule, is_example):
    previewed = await world.local.post("/schedules/preview", {"schedule": schedule})

    assert ("only an example" in previewed.text) == is_example


@pytest.mark.parametrize("lines", ["~ 3 * * * true", "RANDOM_DELAY=30\n0 3 * * * true"])
async def test_a_pasted_line_shows_no_time_that_its_job_will_not_have(admin, lines):
    await admin.open("jobs/crontab")

    page = await admin.press("Show the jobs", name="web1", text=lines)

    assert "chosen when the job is created" in page.text
