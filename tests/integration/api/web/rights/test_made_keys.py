"""What happens to the API keys that a removed person or a revoked key has created."""

from types import SimpleNamespace

import pytest

from support.callers.visitor import Visitor

PASSWORD = "correct horse, battery staple"


async def make_key(world, maker, name, **fields):
    """Return the id of a new administrator's key, and a client that sends it."""
    made = (await maker.post("/credentials", {"name": name, "scopes": ["admin"], **fields})).data
    headers = {"x-api-key": made["api_key"], "x-secret-key": made["api_secret"]}
    return SimpleNamespace(id=made["id"], api=type(maker)(world.app, headers=headers))


async def works(key):
    return (await key.api.get("/jobs")).status == 200


async def keys_by_name(world):
    return {key["name"]: key for key in (await world.local.get("/credentials")).data}


@pytest.fixture
async def chain(world):
    """The key ``ci`` made ``deploy``, which made ``report``. ``boss`` is the newest key."""
    ci = await make_key(world, world.local, "ci")
    deploy = await make_key(world, ci.api, "deploy")
    report = await make_key(world, deploy.api, "report")
    boss = await make_key(world, world.local, "boss")
    return SimpleNamespace(ci=ci, deploy=deploy, report=report, boss=boss)


@pytest.fixture
async def ann(world, site):
    """A person who is signed in, and has made the key ``anns``."""
    invited = await world.local.post("/people", {"name": "ann", "role": "admin"})
    person = Visitor(site)
    await person.send("GET", invited.data["link"]["path"])
    await person.press("Save and sign in", password=PASSWORD, again=PASSWORD)
    await person.open("credentials/new")
    await person.press("Create", name="anns", scopes="read")
    person.id = invited.data["id"]
    return person


async def test_without_a_choice_the_key_is_revoked_and_its_keys_are_named(world, chain):
    answer = await world.local.delete(f"/credentials/{chain.ci.id}")

    assert answer.status == 409
    assert answer.json()["code"] == "made_keys_remain"
    assert f"deploy (id {chain.deploy.id}), report (id {chain.report.id})" in answer.text
    assert not await works(chain.ci)
    assert await works(chain.report)


async def test_revoke_ends_the_whole_chain_and_no_other_key(world, chain):
    await world.local.delete(f"/credentials/{chain.ci.id}")

    answer = await world.local.delete(f"/credentials/{chain.ci.id}?made_keys=revoke")

    assert answer.status == 204
    assert not await works(chain.deploy)
    assert not await works(chain.report)
    assert await works(chain.boss)


async def test_keep_hands_the_keys_over(world, chain):
    await chain.boss.api.delete(f"/credentials/{chain.ci.id}?made_keys=keep")

    assert await works(chain.report)
    assert (await keys_by_name(world))["report"]["created_by"]["name"] == "boss"
    latest = (await world.local.get("/audit")).data[0]
    assert latest["what"] == "credential.hand_over"
    assert latest["who"] == "boss"


async def test_keys_that_were_handed_to_a_newer_key_go_with_its_creator(world, chain):
    newest = await make_key(world, chain.boss.api, "newest")
    await newest.api.delete(f"/credentials/{chain.ci.id}?made_keys=keep")

    await world.local.delete(f"/credentials/{chain.boss.id}?made_keys=revoke")

    assert not await works(chain.deploy)


async def test_an_administrator_of_one_project_changes_no_key_of_another(world, chain):
    await world.local.post("/projects", {"name": "shop"})
    theirs = await make_key(world, world.local, "theirs", project="shop")

    answer = await theirs.api.delete(f"/credentials/{chain.ci.id}?made_keys=revoke")

    assert answer.status == 404
    assert "deploy" not in answer.text
    assert await works(chain.deploy)


async def test_a_client_of_scheduler0_gets_its_usual_response(world, chain):
    path = f"/api/v1/credentials/{chain.ci.id}"

    answer = await world.local.request("DELETE", path, headers={"x-account-id": "1"})

    assert answer.status == 204
    assert not await works(chain.ci)
    assert await works(chain.deploy)


async def test_without_a_choice_a_person_is_out_at_once(world, ann):
    answer = await world.local.delete("/people/ann")

    assert answer.status == 409
    assert "anns (id" in answer.text
    assert "sign-in" in (await ann.open("credentials")).url


@pytest.mark.parametrize("field", ["name", "id"])
async def test_the_choice_works_after_the_person_was_purged(world, ann, field):
    key = {"name": "Ann", "id": ann.id}[field]
    await world.local.delete("/people/ann")
    await world.store.purge_credentials(world.clock.now_us())

    await world.local.delete(f"/people/{key}?made_keys=revoke")

    assert (await keys_by_name(world))["anns"]["archived"]


@pytest.mark.parametrize("choice", ["revoke", "keep"])
async def test_the_choice_can_be_repeated(world, ann, choice):
    await world.local.delete(f"/people/ann?made_keys={choice}")

    answer = await world.local.delete(f"/people/ann?made_keys={choice}")

    assert answer.status == 204


async def test_the_dashboard_asks_about_the_keys_of_a_person(world, admin, ann):
    await admin.open(f"people/{ann.id}/remove")
    question = await admin.press("Remove")
    assert "anns (id" in question.text
    assert (await world.local.get("/people")).data == []

    await admin.press("Confirm", made_keys="revoke")

    assert (await keys_by_name(world))["anns"]["archived"]


async def test_the_dashboard_asks_about_the_keys_of_a_key(admin, chain):
    await admin.open(f"credentials/{chain.ci.id}/revoke")
    question = await admin.press("Revoke")
    assert "report (id" in question.text
    assert not await works(chain.ci)

    await admin.press("Confirm", made_keys="revoke")

    assert not await works(chain.report)
