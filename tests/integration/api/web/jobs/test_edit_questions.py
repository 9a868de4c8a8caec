"""An edit that doubles or drops a run asks first. The clock starts on 2026-02-02 at 02:40 UTC."""

import json

import pytest


async def stored(world):
    return (await world.local.get("/jobs/1")).data


@pytest.fixture
async def skipped_job(world):
    """A job that has moved from 10:00 to 09:00, and whose next run is skipped."""
    await world.job(schedule="0 10 * * *")
    await world.local.patch("/jobs/1", {"schedule": "0 9 * * *"})
    assert (await world.local.post("/jobs/1/skip-next")).status < 300


@pytest.mark.parametrize(
    ("path", "button", "typed"),
    [
        ("edit", "Save", {"when": "cron", "cron": "5 * * * *"}),
        ("override", "Save", {"override": "5 * * * *"}),
    ],
)
async def test_an_edit_that_forgets_a_skip_asks(world, admin, skipped_job, path, button, typed):
    before = await stored(world)
    await admin.open(f"jobs/1/{path}")

    question = await admin.press(button, **typed)
    assert "was skipped or moved" in question.text
    assert (await stored(world))["version"] == before["version"]
    saved = await admin.press("Change anyway")

    assert (await stored(world))["version"] > before["version"]
    assert "Warning" not in saved.text


@pytest.mark.parametrize(
    ("path", "button"), [("undo?version=2", "Undo"), ("restore?version=1", "Restore")]
)
async def test_going_back_asks_too(world, admin, path, button):
    await world.job(schedule="5 * * * *")
    await world.local.patch("/jobs/1", {"schedule": "0 9 * * *", "data": 1})
    await world.local.post("/jobs/1/skip-next")
    await admin.open(f"jobs/1/{path}")

    await admin.press(button)
    assert (await stored(world))["schedule"] == "0 9 * * *"
    await admin.press("Change anyway")

    job = await stored(world)
    assert job["schedule"] == "5 * * * *"
    assert job.get("data") is None


async def test_a_script_is_only_warned(world, skipped_job):
    changed = await world.local.patch("/jobs/1", {"schedule": "5 * * * *"})

    assert changed.data["schedule"] == "5 * * * *"
    assert sum("was skipped or moved" in note for note in json.loads(changed.text)["notes"]) == 1


async def test_an_ordinary_edit_does_not_ask(world, admin):
    await world.job(schedule="0 9 * * *")
    await admin.open("jobs/1/edit")

    await admin.press("Save", when="cron", cron="0 10 * * *")

    assert (await stored(world))["schedule"] == "0 10 * * *"


async def test_disabling_several_jobs_asks_and_names_them(world, admin):
    await world.job(name="a")
    await world.job(name="b")
    await admin.open("jobs")

    question = await admin.press("Disable", job=["1", "2"])
    assert "a, b" in question.text
    assert (await stored(world))["enabled"]
    done = await admin.press("Disable 2 jobs")

    assert "2 jobs disabled: a, b." in done.text
    assert not (await stored(world))["enabled"]


async def test_the_history_names_a_skip(admin, skipped_job):
    page = await admin.open("jobs/1/history")

    assert "skipped a run" in page.text
    assert "changed no setting" not in page.text


async def test_undo_enables_a_job_again(world, admin):
    await world.job()
    await world.local.post("/jobs/1/disable")
    await admin.open("jobs/1/history")
    await admin.click("Undo this change, of version 2")

    await admin.press("Undo")

    assert (await stored(world))["enabled"]


async def test_undoing_retries_warns_of_their_later_delay(world, admin):
    await world.job()
    await world.local.patch("/jobs/1", {"retry": {"max": 3}})
    await world.local.patch("/jobs/1", {"retry": {"delay": 60}})

    assert "removes the later change" in (await admin.open("jobs/1/undo?version=2")).text


async def test_clearing_an_override_says_so(world, admin):
    await world.job(override="0 5 * * *")
    await admin.open("jobs/1/override")

    assert "Cleared the override" in (await admin.press("Save", override="")).text
