"""The audit log is searched by names, and names whom a change was about."""

import pytest


@pytest.mark.parametrize(
    ("path", "body", "what"),
    [
        ("/credentials", {}, "credential.create"),
        ("/people", {"role": "viewer"}, "person.invite"),
        ("/projects", {}, "project.create"),
    ],
)
async def test_the_api_finds_changes_by_name(world, path, body, what):
    await world.local.post(path, {"name": "billing", **body})
    await world.local.post(path, {"name": "other", **body})

    entries = (await world.local.get("/audit?target=billing")).data

    assert [entry["what"] for entry in entries] == [what]


async def test_an_ended_session_has_the_name_of_its_holder(world, admin, with_key):
    await with_key(name="carl")
    [session] = [it for it in (await world.local.get("/sessions")).data if it["name"] == "carl"]

    await world.local.delete(f"/sessions/{session['id']}")

    assert "ended a session of carl" in (await admin.open("audit")).text


async def test_a_person_of_a_deleted_project_keeps_their_name(world, admin):
    shop = (await world.local.post("/projects", {"name": "shop"})).data
    await world.local.post("/people", {"name": "carl", "role": "viewer", "project": "shop"})

    await world.local.delete(f"/projects/{shop['id']}")

    assert "removed carl" in (await admin.open("audit?target=carl")).text
