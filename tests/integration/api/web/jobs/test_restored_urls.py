"""Undo and restore say what they leave as it is: start URLs, ping URLs and the action."""

from urllib.parse import urlsplit

import pytest

HOOK = {"kind": "http", "url": "http://example.com/hook"}
EXTERNAL = {"kind": "external"}


async def edit(world, **fields):
    changed = await world.local.patch("/jobs/1", fields)
    assert changed.status == 200, changed.text
    return changed.data


async def by_api(world, _admin):
    restored = await world.local.post("/jobs/1/restore", {"version": 1, "with_action": True})
    assert restored.status == 200, restored.text
    return [" ".join(restored.json().get("notes", ()))]


async def by_restore_page(_world, admin):
    preview = await admin.open("jobs/1/restore?version=1")
    return [preview.text, (await admin.press("Restore")).text]


async def by_undo_page(_world, admin):
    preview = await admin.open("jobs/1/undo?version=2")
    return [preview.text, (await admin.press("Undo")).text]


@pytest.mark.parametrize("take_back", [by_api, by_restore_page, by_undo_page])
@pytest.mark.parametrize(
    ("first", "change", "said"),
    [
        ({}, {"start_by_url": True}, "remove it on the job's page"),
        ({"start_by_url": True}, {"start_by_url": False}, "create it on the job's page"),
        ({"start_by_url": True}, {"start_url_number": 5}, "keeps its current start URL"),
        ({"action": EXTERNAL}, {"action": {"url_number": 5}}, "keeps its current ping URL"),
    ],
)
async def test_a_url_stays_as_it_is_and_the_user_learns_that(
    world, admin, take_back, first, change, said
):
    await world.job(**first)
    before = await edit(world, description="changed", **change)

    texts = await take_back(world, admin)
    assert all(said in text for text in texts)
    assert "url_number" not in texts[0]

    after = (await world.local.get("/jobs/1")).data
    assert after["description"] != "changed"
    assert after.get("ping_url") == before.get("ping_url")
    assert after.get("start_url") == before.get("start_url")
    if after.get("start_url"):
        assert (await world.anyone.post(urlsplit(after["start_url"]).path)).status == 201


@pytest.mark.parametrize("take_back", [by_api, by_restore_page, by_undo_page])
@pytest.mark.parametrize(
    ("first", "second", "said"),
    [(EXTERNAL, HOOK, "gets a new ping URL"), (HOOK, EXTERNAL, "loses its ping URL")],
)
async def test_a_ping_url_comes_and_goes_with_its_action(
    world, admin, take_back, first, second, said
):
    await world.job(action=first)
    await edit(world, action=second)
    for text in await take_back(world, admin):
        assert said in text


async def test_an_undo_of_only_a_start_url_reports_no_success(world, admin):
    await world.job()
    await edit(world, start_by_url=True)
    assert "This would change nothing" in (await admin.open("jobs/1/undo?version=2")).text
    result = await admin.post(version=2)
    assert "Nothing was undone" in result.text
    assert "to close it, remove it on the job's page" in result.text


async def test_a_start_url_is_not_closed_to_restore_an_external_job(world):
    await world.job(action=EXTERNAL)
    await edit(world, action=HOOK, start_by_url=True)
    refused = await world.local.post("/jobs/1/restore", {"version": 1, "with_action": True})
    assert refused.status == 422
    assert "--no-start-url" in refused.json()["hint"]


async def test_a_change_of_other_fields_is_taken_back_without_a_note(world):
    await world.job(start_by_url=True)
    await edit(world, description="changed")
    assert "notes" not in (await world.local.post("/jobs/1/restore", {"version": 1})).json()


async def test_a_restore_says_that_a_different_action_stays(world):
    async def note_of_restore():
        restored = await world.local.post("/jobs/1/restore", {"version": 1})
        return " ".join(restored.json().get("notes", ()))

    await world.job()
    await edit(world, action={"url": "http://example.com/broken"})
    assert "`everbell job restore nightly 1 --with-action`" in await note_of_restore()
    await edit(world, action=HOOK)
    assert await note_of_restore() == ""
    await world.local.delete("/jobs/1/earlier-actions")
    assert "the action was not restored, and may differ" in await note_of_restore()
