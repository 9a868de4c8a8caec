"""Forms of nodes, secrets, keys and people ask first, and act only on what they showed."""

import pytest
from msgspec.structs import replace

from everbell.domain.times import DAY_US
from everbell.usecases.rights.credentials import actor_of
from support.callers.visitor import Visitor
from support.contracts.making import node

CHANGED = "has changed since the page was opened"
VALUE = "swordfish-4711"


async def start_node(world, name, **fields):
    now_us = world.clock.us
    started = node(name, heartbeat_us=now_us, lease=now_us + DAY_US)
    await world.store.heartbeat(replace(started, **fields))


async def drained(world):
    return {listed.name for listed in await world.store.list_nodes() if listed.drained}


@pytest.mark.parametrize("other_roles", [None, ("api",), ("agent",)])
async def test_draining_the_last_node_that_takes_runs_asks_first(world, admin, other_roles):
    await start_node(world, "n1")
    if other_roles:
        await start_node(world, "other", roles=other_roles)
    await admin.open("nodes/drain?node=n1")

    assert "is the last node" in (await admin.press("Drain")).text
    assert not await drained(world)

    assert "No node takes runs" in (await admin.press("Drain anyway")).text
    assert await drained(world) == {"n1"}


async def test_one_of_two_nodes_is_drained_without_a_question(world, admin):
    await start_node(world, "n1")
    await start_node(world, "n2")
    await admin.open("nodes/drain?node=n1")

    await admin.press("Drain")

    assert await drained(world) == {"n1"}


async def test_another_machine_with_the_same_name_is_not_drained(world, admin):
    await start_node(world, "n1")
    await start_node(world, "n2")
    await admin.open("nodes/drain?node=n1")
    await start_node(world, "n1", id="n1-again", host="elsewhere")

    assert CHANGED in (await admin.press("Drain")).text
    assert not await drained(world)


async def test_another_agent_with_the_same_name_is_not_removed(world, admin):
    await world.local.post("/agents", {"name": "web"})
    await admin.open("nodes/remove-agent?agent=web")
    await world.local.delete("/agents/web")
    await world.local.post("/agents", {"name": "web"})

    assert CHANGED in (await admin.press("Remove")).text
    assert len((await world.local.get("/agents")).data) == 1


async def set_secret(world):
    return (await world.local.put("/secrets/TOKEN", {"value": "first"})).data


async def hosts(world):
    return (await world.local.get("/secrets/TOKEN")).data["hosts"]


async def test_hosts_that_would_break_a_job_are_asked_about_without_the_value(world, admin):
    await set_secret(world)
    action = {"kind": "http", "url": "https://a.example/", "headers": {"x-a": "${secret.TOKEN}"}}
    await world.job(name="sync", action=action)
    await admin.open("secrets/rotate?name=TOKEN")

    page = await admin.press("Rotate", value=VALUE, hosts="b.example")
    assert "would fail: sync" in page.text
    assert VALUE not in page.html
    assert await hosts(world) == []

    await admin.press("Limit anyway", value=VALUE)
    assert await hosts(world) == ["b.example"]
    assert "rotated the secret TOKEN" in (await admin.open("audit")).text


async def test_a_refused_form_does_not_show_the_value(admin):
    await admin.open("secrets/new")

    page = await admin.press("Store", name="not a name", value=VALUE)

    assert page.status >= 400
    assert VALUE not in page.html


@pytest.mark.parametrize(("form", "typed"), [("Delete", {}), ("Rotate", {"value": VALUE})])
async def test_another_secret_with_the_same_name_is_left_alone(world, admin, form, typed):
    await set_secret(world)
    await admin.open(f"secrets/{form.lower()}?name=TOKEN")
    await world.local.delete("/secrets/TOKEN")
    world.clock.us += 10**6
    other = await set_secret(world)

    assert CHANGED in (await admin.press(form, **typed)).text
    assert (await world.local.get("/secrets/TOKEN")).data == other


async def test_a_key_that_was_rotated_meanwhile_is_not_rotated_again(world, admin):
    path = f"credentials/{(await world.local.post('/credentials', {})).data['id']}/rotate"
    await admin.open(path)
    await world.local.post(f"/{path}", {"grace": 0})

    assert CHANGED in (await admin.press("Rotate", grace="0")).text


async def invite(world):
    return (await world.local.post("/people", {"name": "ann", "role": "admin"})).data


async def test_a_link_that_was_created_meanwhile_is_not_replaced(world, admin):
    path = f"people/{(await invite(world))['id']}/reset"
    await admin.open(path)
    await world.local.post(f"/{path}", {})

    assert CHANGED in (await admin.press("Create link")).text


async def test_removing_oneself_asks_first(world, site):
    ann = await invite(world)
    stored = await world.store.get_credential(ann["id"])
    visitor = await Visitor(site).sign_in(world.services, actor_of(world.services, stored))
    await visitor.open(f"people/{ann['id']}/remove")

    assert "This is your own account" in (await visitor.press("Remove")).text
    assert len((await world.local.get("/people")).data) == 1

    await visitor.press("Remove anyway")
    assert (await world.local.get("/people")).data == []


async def test_a_viewer_of_one_project_sees_no_earlier_starts_of_a_node(world, with_key):
    await world.job()  # creates the default project
    await start_node(world, "n1", id="earlier", lease_until_us=world.clock.us - 1)
    await start_node(world, "n1", id="current")
    viewer = await with_key(scopes=["read"], project="default")

    page = await viewer.open("nodes")

    assert 'id="node-current"' in page.html
    assert 'id="node-earlier"' not in page.html


async def test_the_reason_of_a_drain_is_not_that_of_a_later_shutdown(world, admin):
    await start_node(world, "n1")
    await world.local.post("/nodes/n1/drain", {})
    await start_node(world, "n1", state="left")

    assert "Shut down Drained: by local" in (await admin.open("nodes")).text


@pytest.mark.parametrize(("running", "state"), [(0, "Drained"), (2, "Draining")])
async def test_a_row_shows_a_drain_before_the_next_heartbeat(world, admin, running, state):
    await start_node(world, "n1", running=running)
    await world.local.post("/nodes/n1/drain", {"reason": "new kernel"})

    assert f"n1 {state} new kernel" in (await admin.open("nodes")).text


async def test_a_row_shows_a_resume_before_the_next_heartbeat(world, admin):
    await start_node(world, "n1", state="draining", reason="new kernel")
    await world.local.post("/nodes/n1/drain", {"reason": "new kernel"})
    await admin.open("nodes")

    assert "n1 Up 1 running" in (await admin.press("Resume n1")).text


async def test_the_audit_log_has_the_reason_of_a_drain(world, admin):
    await start_node(world, "n1")
    await world.local.post("/nodes/n1/drain", {"reason": "new kernel"})

    assert "drained the node n1: new kernel" in (await admin.open("audit")).text
