"""The past keeps its rights: nothing about it is concluded from today's users or names.

`world.local` is an administrator. An *operator* lacks the scope `exec`, so must never choose the
input of a command. They can change an HTTP job (`HOOK`), and see its URLs and hidden values, unless
a command follows it through `then`. `HOOK` and `COMMAND` both have the hidden value `SECRET`.
"""

import pytest
from msgspec.structs import replace

from everbell.domain.times import US
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.database.earlier_rows import upgrade_earlier_rows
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

SECRET = "t0ps3cret"
PLAIN = {"kind": "http", "url": "http://example.com/other", "headers": {}}


@pytest.fixture
async def operator(world):
    return await world.client(name="ops", scopes=OPERATOR)


async def remove_an_operator(world):
    await world.local.post("/people", {"name": "sam", "role": "operator"})
    assert (await world.local.delete("/people/sam")).status < 300


async def demote_an_operator(world):
    await world.local.post("/people", {"name": "sam", "role": "operator"})
    assert (await world.local.patch("/people/sam", {"role": "viewer"})).status < 300


async def reduce_an_operators_key(world):
    key = (await world.local.post("/credentials", {"name": "k", "scopes": OPERATOR})).data
    assert (await world.local.patch(f"/credentials/{key['id']}", {"scopes": ["read"]})).status < 300


async def sign_in_without_an_account(world):
    """Leave only a session behind, like an operator whose access rule was removed."""
    link = await sessions.create_link(world.services, Actor(name="sam", scopes=tuple(OPERATOR)))
    await sessions.start_with_link(world.services, LOCAL, link)


@pytest.mark.parametrize(
    "add_former_operator",
    [remove_an_operator, demote_an_operator, reduce_an_operators_key, sign_in_without_an_account],
)
async def test_a_url_is_replaced_if_someone_could_once_see_it(world, add_former_operator):
    old_url = (await create(world.local, "deploy", HOOK, start_by_url=True))["start_url"]
    await add_former_operator(world)
    world.clock.us += 400 * 86_400 * US  # 400 days later, expired records are purged
    await world.store.purge_credentials(world.clock.us)
    await world.store.purge(world.clock.us, 1000)

    changed = await world.local.patch("/jobs/deploy", {"action": COMMAND})

    assert "gets a new start URL" in changed.text
    assert not await works(world, old_url)


@pytest.mark.parametrize(
    ("change", "started"),
    [
        pytest.param({"expect": {"text": ["$(TEXT)"]}}, [], id="followers receive `expect`"),
        pytest.param({"name": "first $(TEXT)"}, [], id="followers receive the name"),
        pytest.param({"description": "$(TEXT)"}, ["after"], id="but not the description"),
    ],
)
async def test_an_operators_text_stops_a_follower_that_becomes_a_command(
    world, operator, change, started
):
    await create(world.local, "after", HOOK)
    first = (await create(world.local, "first", HOOK, then=then("after")))["id"]
    assert (await operator.patch(f"/jobs/{first}", change)).status == 200
    # An administrator's change of another text doesn't approve that of the operator.
    await world.local.patch(f"/jobs/{first}", {"expect": {"no_text": ["ERROR"]}})

    assert (await world.local.patch("/jobs/after", {"action": COMMAND})).status == 200

    assert await started_after(world, first) == started


async def replace_hook_and_its_follower(world, operator, *, first_follower):
    """Only version 1 of `hook` has `SECRET`, and leads to `deploy`. Today, both are plain jobs."""
    await create(world.local, "deploy", first_follower)
    await create(world.local, "hook", HOOK, then=then("deploy"))
    await world.local.put("/jobs/hook", {"name": "hook", "action": PLAIN})
    await world.local.delete("/jobs/deploy")
    await create(operator, "deploy", PLAIN)


async def test_an_earlier_action_that_fed_a_command_stays_hidden_from_an_operator(world, operator):
    await replace_hook_and_its_follower(world, operator, first_follower=COMMAND)

    history = await operator.get("/jobs/hook/versions?actions=true")
    restored = await operator.post("/jobs/hook/restore", {"version": 1, "with_action": True})

    assert SECRET not in history.text + restored.text
    assert restored.status == 409


async def test_an_operator_restores_an_earlier_action_that_fed_no_command(world, operator):
    await replace_hook_and_its_follower(world, operator, first_follower=HOOK)

    history = await operator.get("/jobs/hook/versions?actions=true")
    restored = await operator.post("/jobs/hook/restore", {"version": 1, "with_action": True})

    assert SECRET in history.text + restored.text
    assert restored.status == 200


async def test_a_version_from_the_time_of_a_node_of_1_0_has_no_guessed_action(world):
    async def change_a_minute_later(word):
        world.clock.us += 60 * US
        await world.local.patch("/jobs/ed", {"action": {"argv": ["echo", word]}})

    # Versions 1 and 2. A change through the API keeps the action that it replaces.
    await create(world.local, "ed", {"kind": "command", "argv": ["echo", "one"]})
    await change_a_minute_later("two")

    # A node of Everbell 1.0 stores version 3, and doesn't keep the action of version 2.
    world.clock.us += 60 * US
    node = making.node("old", lease=world.clock.us + 10 * US, format=1)
    await world.store.heartbeat(node)
    job = await stored(world, "ed")
    edited = replace(job.definition, action=replace(job.definition.action, argv=("echo", "three")))
    await world.store.change_job(replace(job, definition=edited), job.version, world.clock.us)

    # Versions 4 and 5 come through the API again.
    await change_a_minute_later("four")
    await world.local.post("/jobs/ed/disable")

    # The old node is removed after the upgrade, which remembers until when it may have run.
    await upgrade_earlier_rows(world.store, world.clock, [b"k" * 32], world.services.entropy)
    await world.store.heartbeat(replace(node, state="left"))
    assert (await world.local.delete("/nodes/old")).status < 300

    # So only the action of version 2 is unknown, and can't be restored.
    history = (await world.local.get("/jobs/ed/versions?actions=true")).data
    with_action = [entry["version"] for entry in history if entry.get("has_action")]
    assert with_action == [5, 4, 3, 1]
    refused = await world.local.post("/jobs/ed/restore", {"version": 2, "with_action": True})
    assert refused.status == 409


async def test_an_operator_retries_a_deferred_run_of_a_job_that_never_changed(world, operator):
    await create(world.local, "load", COMMAND)
    run = (await world.local.post("/jobs/load/runs", {"data": "ours", "at": "in 1h"})).data
    await world.local.post(f"/runs/{run['id']}/cancel")
    world.clock.us += 7200 * US

    assert (await operator.post(f"/runs/{run['id']}/retry")).status == 201


async def test_the_history_says_which_authors_are_keys(world):
    await create(world.local, "hook", HOOK)
    key_named_local = await world.client(name="local", scopes=OPERATOR)
    world.clock.us += 120 * US
    await key_named_local.patch("/jobs/hook", {"description": "changed"})

    change, creation = (await world.local.get("/jobs/hook/versions?actions=true")).data

    assert change["who"] == "local"
    assert change["by_key"] is True
    assert creation["who"] == "local"
    assert creation.get("by_key") is None


async def test_a_reference_to_a_secret_shows_no_text_beside_it(world):
    await world.local.put("/secrets/host", {"value": "db.example.com"})
    env = {"URL": "pg://app:t0ps3cret@${secret.host}", "A": "Bearer ${secret.host}"}
    await create(world.local, "load", COMMAND | {"env": env})
    viewer = await world.client(name="viewer", scopes=["read"])

    job = (await viewer.get("/jobs/load")).data

    assert job["action"]["env"] == {"URL": "********", "A": "Bearer ${secret.host}"}


@pytest.mark.parametrize(("project_uids", "keeps_url"), [("", False), ("60000-60999", True)])
async def test_a_developer_whose_exec_has_no_effect_loses_the_url(world, project_uids, keeps_url):
    """The scope `exec` for one project only has an effect with `execution.project_uids`."""
    old_url = (await create(world.local, "deploy", HOOK, start_by_url=True))["start_url"]
    settings = world.services.settings
    sign_in = replace(settings.sign_in, access=("developer group=shop project=default",))
    execution = replace(settings.execution, project_uids=project_uids)
    settings = replace(settings, sign_in=sign_in, execution=execution)
    object.__setattr__(world.services, "settings", settings)

    assert (await world.local.patch("/jobs/deploy", {"action": COMMAND})).status == 200

    assert await works(world, old_url) is keeps_url


async def test_a_link_by_an_id_with_leading_zeros_counts(world, operator):
    load = await create(world.local, "load", HOOK)
    await create(world.local, "fetch", HOOK, start_by_url=True, then=[{"job": f"0{load['id']}"}])

    changed = await world.local.patch("/jobs/load", {"action": COMMAND})

    assert changed.status == 409  # the operator may know the start URL of `fetch`
    [referrer] = (await world.local.get("/jobs?refers_to=load")).data
    assert referrer["name"] == "fetch"
