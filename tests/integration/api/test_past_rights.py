"""The past keeps its rights: nothing about it is concluded from today's users or names."""

import pytest
from msgspec.structs import replace

from everbell.core.lookup import nodes_without_history_until_us
from everbell.domain.job import US
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.rights import sessions
from support.callers.reach import (
    COMMAND,
    HOOK,
    OPERATOR,
    create,
    started_after,
    stored,
    then,
    works,
)
from support.contracts import making

PLAIN = {"kind": "http", "url": "http://example.com/other", "headers": {}}


@pytest.fixture
async def operator(world):
    return await world.client(name="ops", scopes=OPERATOR)


@pytest.mark.parametrize("how", ["removed", "demoted", "key reduced", "rule removed"])
async def test_a_url_is_replaced_if_someone_could_once_see_it(world, how):
    old = (await create(world.local, "deploy", HOOK, start_by_url=True))["start_url"]
    if how == "key reduced":
        key = (await world.local.post("/credentials", {"name": "k", "scopes": OPERATOR})).data
        done = await world.local.patch(f"/credentials/{key['id']}", {"scopes": ["read"]})
    elif how == "rule removed":
        visitor = Actor(name="sam", scopes=tuple(OPERATOR))
        link = await sessions.create_link(world.services, visitor)
        await sessions.start_with_link(world.services, LOCAL, link)
        done = await world.local.get("/jobs")
    else:
        await world.local.post("/people", {"name": "sam", "role": "operator"})
        change = world.local.patch("/people/sam", {"role": "viewer"}) if how == "demoted" else None
        done = await (change or world.local.delete("/people/sam"))
    assert done.status < 300, done.text
    world.clock.us += 400 * 86_400 * US
    await world.store.purge_credentials(world.clock.us)
    await world.store.purge(world.clock.us, 1000)
    assert (
        "gets a new start URL"
        in (await world.local.patch("/jobs/deploy", {"action": COMMAND})).text
    )
    assert not await works(world, old)


@pytest.mark.parametrize(
    ("change", "follows"),
    [
        ({"expect": {"text": ["$(TEXT)"]}}, False),
        ({"name": "first $(TEXT)"}, False),
        ({"description": "$(TEXT)"}, True),
    ],
)
async def test_an_operators_text_stops_a_follower_that_becomes_a_command(
    world, operator, change, follows
):
    await create(world.local, "after", HOOK)
    first = (await create(world.local, "first", HOOK, then=then("after")))["id"]
    assert (await operator.patch(f"/jobs/{first}", change)).status == 200
    # An administrator's change of another text doesn't approve that of the operator.
    await world.local.patch(f"/jobs/{first}", {"expect": {"no_text": ["ERROR"]}})
    assert (await world.local.patch("/jobs/after", {"action": COMMAND})).status == 200
    assert await started_after(world, first) == ["after"] * follows


@pytest.mark.parametrize("follower", [COMMAND, HOOK])
async def test_an_earlier_action_keeps_the_rights_that_it_took(world, operator, follower):
    await create(world.local, "deploy", follower)
    await create(world.local, "hook", HOOK, then=then("deploy"))
    await world.local.put("/jobs/hook", {"name": "hook", "action": PLAIN})
    await world.local.delete("/jobs/deploy")
    await create(operator, "deploy", PLAIN)
    seen = await operator.get("/jobs/hook/versions?actions=true")
    restored = await operator.post("/jobs/hook/restore", {"version": 1, "with_action": True})
    could_see = follower is HOOK
    assert ("t0ps3cret" in seen.text + restored.text) is could_see
    assert restored.status == (200 if could_see else 409)


async def test_a_version_from_the_time_of_a_node_of_1_0_has_no_guessed_action(world):
    async def change(word):
        world.clock.us += 60 * US
        await world.local.patch("/jobs/ed", {"action": {"argv": ["echo", word]}})

    await create(world.local, "ed", {"kind": "command", "argv": ["echo", "one"]})
    await change("two")
    world.clock.us += 60 * US
    node = making.node("old", lease=world.clock.us + 10 * US, format=1)
    await world.store.heartbeat(node)
    job = await stored(world, "ed")  # 1.0 keeps no earlier action
    edited = replace(job.definition, action=replace(job.definition.action, argv=("echo", "three")))
    await world.store.change_job(replace(job, definition=edited), job.version, world.clock.us)
    await change("four")
    await world.local.post("/jobs/ed/disable")
    await world.store.heartbeat(replace(node, state="left"))
    assert (await world.local.delete("/nodes/old")).status < 300
    assert await nodes_without_history_until_us(world.store) == node.lease_until_us
    listed = (await world.local.get("/jobs/ed/versions?actions=true")).data
    assert [it["version"] for it in listed if it.get("has_action")] == [5, 4, 3, 1]
    refused = await world.local.post("/jobs/ed/restore", {"version": 2, "with_action": True})
    assert refused.status == 409


async def test_an_operator_retries_a_run_for_a_time_of_a_job_that_never_changed(world, operator):
    await create(world.local, "load", COMMAND)
    made = await world.local.post("/jobs/load/runs", {"data": "ours", "at": "in 1h"})
    await world.local.post(f"/runs/{made.data['id']}/cancel")
    world.clock.us += 7200 * US
    assert (await operator.post(f"/runs/{made.data['id']}/retry")).status == 201


async def test_the_history_says_which_authors_are_keys(world):
    await create(world.local, "hook", HOOK)
    key = await world.client(name="local", scopes=OPERATOR)
    world.clock.us += 120 * US
    await key.patch("/jobs/hook", {"description": "changed"})
    listed = (await world.local.get("/jobs/hook/versions?actions=true")).data
    assert [(it["who"], it.get("by_key")) for it in listed] == [("local", True), ("local", None)]


async def test_a_reference_to_a_secret_shows_no_text_beside_it(world):
    await world.local.put("/secrets/host", {"value": "db.example.com"})
    env = {"URL": "pg://app:t0ps3cret@${secret.host}", "A": "Bearer ${secret.host}"}
    await create(world.local, "load", COMMAND | {"env": env})
    seen = await (await world.client(name="viewer", scopes=["read"])).get("/jobs/load")
    assert seen.data["action"]["env"] == {"URL": "********", "A": "Bearer ${secret.host}"}


@pytest.mark.parametrize("project_uids", ["", "60000-60999"])
async def test_a_developer_whose_exec_has_no_effect_loses_the_url(world, project_uids):
    old = (await create(world.local, "deploy", HOOK, start_by_url=True))["start_url"]
    settings = world.services.settings
    sign_in = replace(settings.sign_in, access=("developer group=shop project=default",))
    execution = replace(settings.execution, project_uids=project_uids)
    settings = replace(settings, sign_in=sign_in, execution=execution)
    object.__setattr__(world.services, "settings", settings)
    assert (await world.local.patch("/jobs/deploy", {"action": COMMAND})).status == 200
    assert await works(world, old) == bool(project_uids)


async def test_a_link_by_an_id_with_leading_zeros_counts(world, operator):
    load = await create(world.local, "load", HOOK)
    await create(world.local, "fetch", HOOK, start_by_url=True, then=[{"job": f"0{load['id']}"}])
    assert (await world.local.patch("/jobs/load", {"action": COMMAND})).status == 409
    [referrer] = (await world.local.get("/jobs?refers_to=load")).data
    assert referrer["name"] == "fetch"
