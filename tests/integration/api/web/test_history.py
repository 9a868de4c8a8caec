"""Earlier actions: who sees them, restoring and erasing them, in the API and on the pages."""

import random
import re
from dataclasses import replace
from itertools import groupby

from everbell.domain.records import KEPT_ACTIONS
from everbell.usecases import secrets
from everbell.usecases.context import LOCAL
from everbell.usecases.history import versions

PASSWORD = "pasted-hunter2"
SCRIPT = {"kind": "script", "text": f"set -e\ncd /srv\npg_dump --password {PASSWORD}\ngzip d\n"}
HOOK = {"kind": "http", "url": "http://example.com/hook"}


async def edit(world, client=None, **fields):
    world.clock.us += 1_000_000
    changed = await (client or world.local).patch("/jobs/1", fields)
    assert changed.status == 200, changed.text
    return changed.data


async def restore(client, version):
    return await client.post("/jobs/1/restore", {"version": version, "with_action": True})


async def listed(client):
    return await client.get("/jobs/1/versions?actions=true&limit=50")


async def test_a_colleague_sees_who_changed_the_script_and_undoes_it(world, with_key):
    await world.job(action=SCRIPT)
    author = await world.client(name="deploy", scopes=["read", "write", "exec"])
    await edit(world, author, action={"text": "set -e\ncd /srv\n<b>rm</b> -r d\ngzip d\n"})
    await edit(world, timeout=3600, action={"cwd": "/srv"})
    person = await with_key(scopes=["read", "write", "exec"])
    assert "deploy (API key) changed script" in (await person.open("jobs/1")).text
    page = await person.open("jobs/1/history")
    assert f"-pg_dump --password {PASSWORD}" in page.text
    assert "+<b>rm</b> -r d" in page.text
    assert "+1h" in page.text
    assert "-<b>rm</b> -r d" in (await person.click("Undo this change, of version 2")).text
    assert "also removes" not in person.page.text
    await person.press("Undo")
    job = (await world.local.get("/jobs/1")).data
    assert job["action"]["text"] == SCRIPT["text"]
    assert job["action"]["cwd"] == "/srv"
    assert job["timeout"] == 3600

    await person.open("jobs/1/restore?version=2")
    assert "Restored version 2" in (await person.press("Restore")).text
    job = (await world.local.get("/jobs/1")).data
    assert "rm" in job["action"]["text"]
    assert job["action"]["cwd"] is None

    reader = await with_key(scopes=["read"])
    assert "action or data" in (await reader.open("jobs/1/history")).text


async def test_an_undo_warns_of_a_later_change_that_it_removes(world, admin):
    await world.job()
    for fields in ({"timeout": 60}, {"timeout": 3600}, {"description": "other"}):
        await edit(world, **fields)
    page = await admin.open("jobs/1/undo?version=2")
    assert re.findall("also removes (.*?version .)", page.text) == [
        "the later change of timeout in version 3"
    ]


async def test_the_page_restores_only_what_it_has_shown(world, admin):
    await world.job(action=SCRIPT)
    await edit(world, schedule="@daily", action={"text": "true"})
    await admin.open("jobs/1/restore?version=1")
    await edit(world, description="meanwhile")
    assert "-meanwhile" in (await admin.press("Restore, but keep today's action")).text
    await admin.press("Restore, but keep today's action")
    job = (await world.local.get("/jobs/1")).data
    assert job["schedule"] == "*/5 * * * *"
    assert job["action"]["text"] == "true"


async def test_each_version_comes_back_as_it_was_or_is_refused(world):
    chance, had = random.Random(1), {}
    job = await world.job(data={"n": 0})
    for number in range(1, 45):
        had[job["version"]] = (job["action"]["url"], job["data"], job["description"])
        changes = [{"data": {"n": number}}, {"action": {"url": f"http://example.com/{number}"}}]
        job = await edit(world, **chance.choice([*changes, {"description": str(number)}]))
    known = {it["version"] for it in (await listed(world.local)).data if it.get("has_action")}
    assert (await restore(world.local, min(known) - 1)).status == 409
    by_action = groupby(sorted(known & had.keys()), lambda version: had[version][:2])
    earlier = [list(it) for now, it in by_action if now != (job["action"]["url"], job["data"])]
    assert len(earlier) == KEPT_ACTIONS
    for version in map(chance.choice, earlier):  # oldest first: restoring one drops the oldest
        got = (await restore(world.local, version)).data
        url, data, description = had[version]
        assert got["action"]["url"] == url
        assert got["data"] == data
        assert got["description"] == description


async def test_an_earlier_action_needs_the_rights_of_then_and_of_now(world, with_key):
    await world.job(action=SCRIPT)
    await world.local.put("/jobs/1", {"name": "nightly", "schedule": "@daily", "action": HOOK})
    await edit(world, action={"url": "http://example.com/other"})
    reader, writer = [await world.client(scopes=it) for it in (["read"], ["read", "write"])]
    assert "example.com/hook" not in (await listed(reader)).text
    assert {it["who"] for it in (await listed(reader)).data} == {"local"}
    assert "example.com/hook" in (await listed(writer)).text
    assert PASSWORD not in (await listed(writer)).text
    assert PASSWORD in (await listed(world.local)).text
    assert PASSWORD not in (await world.local.get("/jobs/1/versions")).text
    assert (await restore(writer, 1)).status == 409
    person = await with_key(scopes=["read", "write"])
    for path in ("jobs/1", "jobs/1/history", "jobs/1/restore?version=1", "jobs/1/undo?version=2"):
        assert PASSWORD not in (await person.open(path)).text

    assert (await restore(world.local, 1)).status == 200
    assert "example.com/hook" not in (await listed(writer)).text
    assert (await restore(writer, 2)).status == 403
    assert (await writer.delete("/jobs/1/earlier-actions")).status == 403


async def test_earlier_actions_are_encrypted_follow_a_new_key_and_can_be_erased(world, admin):
    await world.job(action=SCRIPT)
    await edit(world, action={"text": "true"})
    [kept] = await world.store.earlier_actions(1)
    assert PASSWORD.encode() not in kept.sealed

    rekeyed = replace(world.services, secret_key=b"n" * 32)
    job = await world.store.get_job(1)
    assert not (await versions.entries(rekeyed, LOCAL, job, 1))[0].is_whole
    await secrets.change_key(world.store, [b"n" * 32, b"k" * 32], rekeyed.entropy)
    assert PASSWORD in (await versions.entries(rekeyed, LOCAL, job, 1))[0].fields[0].before
    await secrets.change_key(world.store, [b"k" * 32, b"n" * 32], rekeyed.entropy)

    assert PASSWORD in (await admin.open("jobs/1/history")).text
    await admin.open("jobs/1/erase-actions")
    assert PASSWORD not in (await admin.press("Erase for good")).text
    assert [it.sealed for it in await world.store.earlier_actions(1)] == [b""]
    assert (await restore(world.local, 1)).status == 409


async def test_restoring_an_action_brings_no_revoked_url_back(world):
    first = (await world.job(action={"kind": "external"}))["ping_url"]
    await world.local.put("/jobs/1", {"name": "nightly", "schedule": "@daily", "action": HOOK})
    assert (await restore(world.local, 1)).data["ping_url"] not in {first, None}
