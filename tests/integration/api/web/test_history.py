"""Earlier actions: who sees them, restoring and erasing them, in the API and on the pages.

Each test has one job, with the id 1. It begins as version 1, and each edit adds a version.
`world.local` is an administrator. Changing a script needs the scope `exec`, but a callback doesn't.
"""

import random
import re
from dataclasses import replace
from itertools import groupby

import pytest

from everbell.domain.jobs.earlier_action import KEPT_ACTIONS
from everbell.usecases import secrets
from everbell.usecases.context import LOCAL
from everbell.usecases.history import versions

PASSWORD = "pasted-hunter2"
SCRIPT = {
    "kind": "script",
    "interpreter": "sh",
    "text": f"set -e\ncd /srv\npg_dump --password {PASSWORD}\ngzip d\n",
}
HOOK = {"kind": "http", "url": "http://example.com/hook"}


async def edit(world, client=None, **fields):
    world.clock.us += 1_000_000
    changed = await (client or world.local).patch("/jobs/1", fields)
    assert changed.status == 200, changed.text
    return changed.data


async def restore(client, *, version):
    return await client.post("/jobs/1/restore", {"version": version, "with_action": True})


async def history(client):
    return await client.get("/jobs/1/versions?actions=true&limit=50")


async def stored(world):
    return (await world.local.get("/jobs/1")).data


@pytest.fixture
async def edited_script(world):
    """In version 2, `deploy` replaces a line by `rm`. Version 3 sets a timeout and a directory."""
    await world.job(action=SCRIPT)
    author = await world.client(name="deploy", scopes=["read", "write", "exec"])
    await edit(world, author, action={"text": "set -e\ncd /srv\n<b>rm</b> -r d\ngzip d\n"})
    await edit(world, timeout=3600, action={"cwd": "/srv"})


async def test_a_colleague_sees_who_changed_the_script_and_how(edited_script, with_key):
    colleague = await with_key(scopes=["read", "write", "exec"])

    job_page = await colleague.open("jobs/1")
    changes = await colleague.open("jobs/1/history")

    assert "deploy (API key) changed script" in job_page.text
    assert f"-pg_dump --password {PASSWORD}" in changes.text
    assert "+<b>rm</b> -r d" in changes.text
    assert "+1h" in changes.text


async def test_a_reader_sees_only_that_the_action_changed(edited_script, with_key):
    reader = await with_key(scopes=["read"])

    changes = await reader.open("jobs/1/history")

    assert "action or data" in changes.text


async def test_an_undo_keeps_later_changes_but_a_restore_does_not(world, edited_script, with_key):
    colleague = await with_key(scopes=["read", "write", "exec"])
    await colleague.open("jobs/1/history")

    # Undoing version 2 brings back the script, and keeps the changes of version 3.
    question = await colleague.click("Undo this change, of version 2")
    await colleague.press("Undo")
    assert "-<b>rm</b> -r d" in question.text
    assert "also removes" not in question.text
    job = await stored(world)
    assert job["action"]["text"] == SCRIPT["text"]
    assert job["action"]["cwd"] == "/srv"
    assert job["timeout"] == 3600

    # Restoring version 2 brings back its whole action, which had the default directory.
    await colleague.open("jobs/1/restore?version=2")
    result = await colleague.press("Restore")
    assert "Restored version 2" in result.text
    job = await stored(world)
    assert "rm" in job["action"]["text"]
    assert job["action"]["cwd"] == "~"


async def test_an_undo_warns_of_a_later_change_that_it_removes(world, admin):
    await world.job()
    await edit(world, timeout=60)
    await edit(world, timeout=3600)
    await edit(world, description="other")

    page = await admin.open("jobs/1/undo?version=2")

    removed = re.findall("also removes (.*?version .)", page.text)
    assert removed == ["the later change of timeout in version 3"]


async def test_the_page_restores_only_what_it_has_shown(world, admin):
    await world.job(action=SCRIPT, schedule="*/5 * * * *")
    await edit(world, schedule="@daily", action={"text": "true"})
    await admin.open("jobs/1/restore?version=1")
    await edit(world, description="meanwhile")

    updated_question = await admin.press("Restore, but keep today's action")
    await admin.press("Restore, but keep today's action")

    assert "-meanwhile" in updated_question.text
    job = await stored(world)
    assert job["schedule"] == "*/5 * * * *"
    assert job["action"]["text"] == "true"


def action_and_data(job):
    return job["action"]["url"], job["data"]["n"]


async def edit_at_random(world, chance):
    """Create a job and edit it 44 times. Return the earlier versions by number, and the current."""
    earlier = {}
    job = await world.job(data={"n": 0})
    for number in range(1, 45):
        earlier[job["version"]] = job
        changes = [
            {"data": {"n": number}},
            {"action": {"url": f"http://example.com/{number}"}},
            {"description": str(number)},
        ]
        job = await edit(world, **chance.choice(changes))
    return earlier, job


async def test_the_latest_actions_are_restored_exactly_and_older_ones_are_refused(world):
    chance = random.Random(1)
    earlier, current = await edit_at_random(world, chance)
    listed = (await history(world.local)).data
    restorable = {entry["version"] for entry in listed if entry.get("has_action")}

    # The version before the oldest restorable one is refused.
    too_old = await restore(world.local, version=min(restorable) - 1)
    assert too_old.status == 409

    # Versions that differ only in their description share one kept action.
    numbers = sorted(restorable & earlier.keys())
    versions_by_action = {
        action: list(sharing)
        for action, sharing in groupby(numbers, lambda number: action_and_data(earlier[number]))
    }
    versions_by_action.pop(action_and_data(current), None)
    assert len(versions_by_action) == KEPT_ACTIONS

    # Restore one version of each action. Begin with the oldest, because each restore drops it.
    for sharing in versions_by_action.values():
        original = earlier[chance.choice(sharing)]
        restored = (await restore(world.local, version=original["version"])).data
        assert restored["action"]["url"] == original["action"]["url"]
        assert restored["data"] == original["data"]
        assert restored["description"] == original["description"]


# --- an earlier action needs the rights for that action, and for the current one ------------------


@pytest.fixture
async def former_script(world):
    """Version 1 is the script with the password. Version 2 calls `HOOK`, and 3 another URL."""
    await world.job(action=SCRIPT)
    await world.local.put("/jobs/1", {"name": "nightly", "schedule": "@daily", "action": HOOK})
    await edit(world, action={"url": "http://example.com/other"})


async def test_a_reader_gets_the_authors_but_no_earlier_action(world, former_script):
    reader = await world.client(scopes=["read"])

    response = await history(reader)

    assert "example.com/hook" not in response.text
    authors = {entry["who"] for entry in response.data}
    assert authors == {"local"}


async def test_a_writer_gets_an_earlier_callback_but_no_earlier_script(world, former_script):
    writer = await world.client(scopes=["read", "write"])

    response = await history(writer)

    assert "example.com/hook" in response.text
    assert PASSWORD not in response.text
    assert (await restore(writer, version=1)).status == 409


async def test_an_administrator_gets_an_earlier_script_only_on_request(world, former_script):
    with_actions = await history(world.local)
    by_default = await world.local.get("/jobs/1/versions")

    assert PASSWORD in with_actions.text
    assert PASSWORD not in by_default.text


async def test_no_page_shows_an_earlier_script_to_a_writer(former_script, with_key):
    writer = await with_key(scopes=["read", "write"])

    for path in ("jobs/1", "jobs/1/history", "jobs/1/restore?version=1", "jobs/1/undo?version=2"):
        assert PASSWORD not in (await writer.open(path)).text, path


async def test_a_writer_loses_the_earlier_callback_once_the_job_is_a_script(world, former_script):
    writer = await world.client(scopes=["read", "write"])

    script_restored = await restore(world.local, version=1)

    assert script_restored.status == 200
    assert "example.com/hook" not in (await history(writer)).text
    assert (await restore(writer, version=2)).status == 403
    assert (await writer.delete("/jobs/1/earlier-actions")).status == 403


# --- storage --------------------------------------------------------------------------------------


async def paste_and_remove_the_password(world):
    await world.job(action=SCRIPT)
    await edit(world, action={"text": "true"})


async def latest_change(services):
    job = await services.store.get_job(1)
    entries = await versions.entries(services, LOCAL, job, limit=1)
    return entries[0]


async def test_an_earlier_action_is_encrypted(world):
    await paste_and_remove_the_password(world)

    [kept] = await world.store.earlier_actions(1)

    assert PASSWORD.encode() not in kept.sealed


async def test_earlier_actions_follow_a_change_of_the_secret_key(world, admin):
    await paste_and_remove_the_password(world)
    old_key = world.services.secret_key
    new_key = b"n" * 32
    with_new_key = replace(world.services, secret_key=new_key)
    assert not (await latest_change(with_new_key)).is_whole

    await secrets.change_key(world.store, [new_key, old_key], with_new_key.entropy)
    script_change = (await latest_change(with_new_key)).fields[0]
    assert PASSWORD in script_change.before

    # After a change back, the dashboard can read the action with the old key.
    await secrets.change_key(world.store, [old_key, new_key], with_new_key.entropy)
    assert PASSWORD in (await admin.open("jobs/1/history")).text


async def test_an_erased_action_is_neither_shown_nor_stored_nor_restored(world, admin):
    await paste_and_remove_the_password(world)
    await admin.open("jobs/1/erase-actions")

    page = await admin.press("Erase for good")

    assert PASSWORD not in page.text
    [kept] = await world.store.earlier_actions(1)
    assert kept.sealed == b""
    assert (await restore(world.local, version=1)).status == 409


async def test_restoring_an_action_brings_no_revoked_url_back(world):
    original = await world.job(action={"kind": "external"})
    await world.local.put("/jobs/1", {"name": "nightly", "schedule": "@daily", "action": HOOK})

    restored = (await restore(world.local, version=1)).data

    assert restored["ping_url"] is not None
    assert restored["ping_url"] != original["ping_url"]
