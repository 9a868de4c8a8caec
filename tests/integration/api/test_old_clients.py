"""Our clients from before the previous release are refused only where they could lose data."""

import pytest

from support.callers.asgi import AsgiClient

HOOK = {"kind": "http", "url": "http://example.com/hook"}
WITHOUT_TEMPLATE = {"name": "sync", "action": HOOK}
"""The job as a client sends it back that has dropped a field."""

pytestmark = pytest.mark.parametrize("user_agent", ["everbell-python", "everbell-cli/1.13.0"])


@pytest.fixture
async def old_client(world, user_agent):
    await world.job(name="sync", action=HOOK | {"template": True})
    return AsgiClient(world.app, local=True, headers={"user-agent": user_agent})


async def stored_action(world):
    return (await world.local.get("/jobs/sync")).data["action"]


async def test_it_cannot_replace_a_job(world, old_client):
    refused = await old_client.put("/jobs/sync", WITHOUT_TEMPLATE)

    assert refused.status == 409
    assert "upgrade it to Everbell 2.0" in refused.text
    assert (await stored_action(world))["template"] is True


async def test_it_cannot_apply_a_file(world, old_client):
    refused = await old_client.post("/apply", {"jobs": [WITHOUT_TEMPLATE]})

    assert refused.status == 409
    assert (await stored_action(world))["template"] is True


async def test_it_changes_single_fields(world, old_client):
    changed = await old_client.patch("/jobs/sync", {"description": "new"})

    assert changed.data["description"] == "new"
    assert (await stored_action(world))["template"] is True


async def test_it_lists_jobs(old_client):
    listed = await old_client.get("/jobs")

    assert [job["name"] for job in listed.data] == ["sync"]
