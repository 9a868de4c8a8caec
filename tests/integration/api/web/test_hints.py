"""Errors and warnings name the dashboard's controls, not those of the command line or the API."""

import re

import pytest

from everbell.domain.times import DAY_US, iso

DAILY = "0 6 * * *"
OTHER_INTERFACE = re.compile(r"everbell [a-z]|(?<![\w-])--[a-z]|ETag|openapi|\?force|\bnull\b")


async def create(admin, **fields):
    await admin.open("jobs/new")
    return await admin.press("Create job", **{"name": "report", "argv": "true", **fields})


async def system_crontab(world, admin):
    await admin.open("jobs/crontab")
    return await admin.post(name="web1", text="0 6 * * * root /bin/true", timezone="UTC")


async def stale_undo(world, admin):
    await world.job(name="report", schedule=DAILY)
    await world.local.patch("/jobs/report", {"schedule": "0 7 * * *"})
    await admin.open("jobs/1/undo?version=2")
    await world.local.patch("/jobs/report", {"description": "changed meanwhile"})
    return await admin.press("Undo")


async def once_in_the_past(world, admin):
    return await create(admin, when="once", once="2001-01-01T09:00")


async def schedule_with_a_zone(world, admin):
    return await create(admin, when="cron", cron="daily at 09:00 UTC")


async def edit_under_an_override(world, admin):
    await world.job(name="report", schedule=DAILY, override="0 8 * * *")
    await admin.open("jobs/1/edit")
    return await admin.press("Save", when="cron", cron="0 7 * * *")


async def missing_secret(world, admin):
    return await create(admin, env="TOKEN=${secret.TOKEN}")


async def deleting_a_used_secret(world, admin):
    await world.local.post("/projects", {"name": "default"})
    await world.local.request("PUT", "/secrets/TOKEN", {"value": "swordfish"})
    await create(admin, env="TOKEN=${secret.TOKEN}")
    await admin.open("secrets/delete?name=TOKEN")
    return await admin.press("Delete")


async def empty_secret(world, admin):
    await admin.open("secrets/new")
    return await admin.post(name="TOKEN", value="")


async def empty_limit(world, admin):
    await admin.open("limits/set")
    return await admin.press("Save", name="database", most="")


async def alert_without_an_address(world, admin):
    await admin.open("alerts/new")
    return await admin.post(name="ops", to="")


async def deleting_an_alert(world, admin):
    world.services.checks["notify"] = lambda _: None
    await world.job(name="ops", action={"kind": "notify", "to": ["http://example.com/alerts"]})
    return await admin.open("jobs/1/delete")


async def run_under_a_hold(world, admin):
    await world.job(name="report", schedule=DAILY)
    await world.local.post("/jobs/report/hold")
    await world.local.post("/jobs/report/runs")
    return await admin.open("runs")


async def overlapping_plans(world, admin):
    await world.job(name="report")
    await world.local.post("/holds", {"scope": "all", "from": "1d", "until": "2d"})
    await admin.open("holds/new")
    start = iso(world.clock.us + 2 * DAY_US)
    return await admin.post(**{"scope": "all", "from": start, "until": "1h"})


async def backfill_of_a_disabled_job(world, admin):
    await world.job(name="report", schedule=DAILY, enabled=False)
    await admin.open("jobs/1/backfill")
    return await admin.post(**{"from": iso(world.clock.us - 2 * DAY_US), "to": "now"})


@pytest.mark.parametrize(
    ("provoke", "words", "link"),
    [
        (system_crontab, "Tick “Each line names a user”", ""),
        (stale_undo, "Check what has changed, and try again", "Open the job"),
        (once_in_the_past, "Give a time in the future.", ""),
        (schedule_with_a_zone, "and use the field “Time zone”", ""),
        (edit_under_an_override, "when you remove the override.", ""),
        (missing_secret, "Set it first.", "Show the secrets"),
        (deleting_a_used_secret, "would fail", ""),
        (empty_secret, "This field is empty.", ""),
        (empty_limit, "This field is empty. Enter a whole number.", ""),
        (alert_without_an_address, "This field is missing.", ""),
        (deleting_an_alert, "It sends no more messages", ""),
        (run_under_a_hold, "the job is on hold until the hold is released", ""),
        (overlapping_plans, "Choose another time, or cancel that plan.", "Cancel that plan…"),
        (backfill_of_a_disabled_job, "Enable or resolve it first.", "Open the job"),
    ],
)
async def test_a_hint_names_a_control_of_the_dashboard(world, admin, provoke, words, link):
    page = await provoke(world, admin)

    assert words in page.text
    assert OTHER_INTERFACE.findall(page.text) == []
    if link:
        assert (await admin.click(link)).status == 200


async def test_the_api_keeps_its_commands(world):
    await world.job(name="report", schedule=DAILY)
    await world.local.post("/jobs/report/hold")

    why = (await world.local.get("/jobs/report/why")).data

    assert "on hold until `everbell hold release 1`" in why["blocked"]
