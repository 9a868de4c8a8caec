"""Undoing a deletion, in the API and on the pages."""

import dataclasses
from types import SimpleNamespace

import pytest

from everbell.domain.errors import ConflictError, StoreUnavailable
from everbell.domain.jobs.deleted import KEPT_US
from everbell.engine.upkeep.retention import Retention
from everbell.shapes.job import to_draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs, undelete

COMMAND = {"kind": "command", "argv": ["dump", "hunter2"]}
HOOK = {"kind": "http", "url": "http://example.com/hunter2"}
ACTIONS = [
    COMMAND,
    HOOK,
    {"kind": "script", "text": "dump hunter2"},
    {"kind": "external"},
]


async def delete(world, key="nightly"):
    response = await world.local.request("DELETE", f"/jobs/{key}?keep=true")
    assert response.status == 204, response.text
    return response


async def undeleting(world):
    return await world.local.post("/jobs/nightly/undelete")


@pytest.mark.parametrize("action", ACTIONS, ids=lambda action: action["kind"])
async def test_the_same_definition_comes_back_disabled(world, action):
    await world.job(action=action)
    before = await world.store.get_job(1)
    await delete(world)
    [kept] = await world.store.find_deleted_jobs(1, None)
    assert b"hunter2" not in kept.sealed

    after = await world.store.get_job((await undeleting(world)).data["id"])

    assert after.definition == before.definition
    assert not after.enabled
    assert after.next_slot_us is None
    assert await world.store.find_deleted_jobs(1, None) == []


async def test_a_function_comes_back_outside_its_program(world):
    draft, _ = to_draft(
        {"name": "nightly", "action": {"kind": "python", "function": "shop:report"}}
    )
    await jobs.create(world.services, LOCAL, [draft], are_checked=True)
    await delete(world)
    assert (await undeleting(world)).data["action"]["function"] == "shop:report"


async def delete_two_namesakes(world):
    for description in ("first", "second"):
        await world.job(description=description)
        await delete(world)
        world.clock.us += 1


@pytest.mark.parametrize(("key", "description"), [("nightly", "second"), (1, "first")])
async def test_each_of_two_deleted_namesakes_can_come_back(world, key, description):
    await delete_two_namesakes(world)

    response = await world.local.post(f"/jobs/{key}/undelete")

    assert response.data["description"] == description


async def test_erasing_a_name_erases_all_of_its_definitions(world):
    await delete_two_namesakes(world)

    await world.local.request("DELETE", "/jobs/nightly?keep=false")

    assert (await world.local.get("/deleted-jobs")).data == []


async def test_a_taken_name_is_refused(world):
    await world.job()
    await delete(world)
    await world.job()
    assert (await undeleting(world)).status == 409


async def test_a_definition_expires(world):
    await world.job()
    await delete(world)
    world.clock.us += KEPT_US + 1
    assert (await world.local.get("/deleted-jobs")).data == []
    assert (await undeleting(world)).status == 404


async def test_the_purge_of_old_data_leaves_a_definition_until_it_expires(world):
    await world.job()
    await delete(world)
    world.clock.us += KEPT_US - 1
    clock = SimpleNamespace(certain_us=world.clock.now_us)

    await Retention(clock, world.store, history_days=1, audit_days=1).delete_batch()

    assert (await undeleting(world)).data["name"] == "nightly"


@pytest.mark.parametrize(("days", "runs"), [(0, True), (2, False)], ids=["before", "after"])
async def test_a_one_time_job_only_runs_if_it_was_deleted_before_its_time(world, days, runs):
    await world.job(schedule="@daily", repeat=False)
    world.clock.us += days * 86_400_000_000
    await delete(world)

    assert (await undeleting(world)).status == 200
    enabled = await jobs.set_enabled(world.services, LOCAL, "nightly", True)

    assert (enabled.next_slot_us is not None) == runs


async def test_a_changed_key_is_named(world):
    await world.job()
    await delete(world)
    services = dataclasses.replace(world.services, secret_key=b"n" * 32)
    with pytest.raises(ConflictError, match="key has changed"):
        await undelete.undelete(services, LOCAL, "nightly")


@pytest.mark.parametrize("name", ["dump", "nightly"])
async def test_a_command_and_the_job_that_fed_it_need_exec(world, name):
    await world.job(name="dump", action=COMMAND)
    await world.job(action=HOOK, then=[{"job": "dump"}])
    await delete(world)
    await delete(world, "dump")
    client = await world.client(scopes=["read", "write"])
    assert (await client.post(f"/jobs/{name}/undelete")).status == 403
    assert (await client.request("DELETE", f"/jobs/{name}?keep=false")).status == 403
    assert (await world.local.post(f"/jobs/{name}/undelete")).status == 200


@pytest.mark.parametrize("follower", [None, HOOK, COMMAND], ids=["missing", "hook", "command"])
@pytest.mark.parametrize(
    ("author", "undeleter"), [("writer", "admin"), ("writer", "writer"), ("admin", "admin")]
)
async def test_a_link_keeps_its_rights(world, follower, author, undeleter):
    clients = {"admin": world.local, "writer": await world.client(scopes=["read", "write"])}
    body = {"name": "nightly", "action": HOOK, "then": [{"job": "load"}]}
    if follower is HOOK:
        await world.job(name="load", action=HOOK)
    created = await clients[author].post("/jobs", body)
    if follower is COMMAND:
        await world.job(name="load", action=COMMAND)
    before = await world.store.get_job(created.data["id"])
    await delete(world)

    response = await clients[undeleter].post("/jobs/nightly/undelete")

    after = await world.store.get_job(response.data["id"])
    assert after.definition == before.definition
    is_blocked = author == "writer" and follower is COMMAND
    assert ("doesn't start after" in response.text) == is_blocked


async def test_a_writer_may_undelete_an_ordinary_chain_of_an_administrator(world):
    await world.job(name="load", action=HOOK)
    await world.job(action=HOOK, then=[{"job": "load"}])
    await delete(world)
    client = await world.client(scopes=["read", "write"])
    assert (await client.post("/jobs/nightly/undelete")).status == 200


async def test_another_project_finds_nothing(world):
    await world.job(action=HOOK)
    await delete(world)
    await world.local.post("/projects", {"name": "other"})
    client = await world.client(project="other", scopes=["read", "write"])
    assert (await client.post("/jobs/1/undelete")).status == 404
    assert (await client.get("/deleted-jobs")).data == []


async def test_a_job_is_deleted_even_if_it_cannot_be_kept(world, monkeypatch):
    async def fail(*_):
        raise StoreUnavailable("the disk is full")

    await world.job()
    monkeypatch.setattr(world.services.store, "keep_deleted_job", fail)
    assert "be undeleted" in (await delete(world)).headers["x-everbell-note"]
    assert (await world.local.get("/jobs/1")).status == 404


async def test_apply_keeps_what_it_removes(world):
    for name in ("nightly", "other"):
        await world.local.post("/apply", {"owner": "ops", "jobs": [{"name": name, "action": HOOK}]})
    response = await undeleting(world)
    assert response.data["owner"] == "ops"
    assert "may remove it again" in response.text


async def test_a_header_names_the_jobs_that_refer_to_the_deleted_one(world):
    await world.job()
    await world.job(name="first", then=[{"job": "nightly"}])
    assert "`first` still refers to it" in (await delete(world)).headers["x-everbell-note"]
    assert "x-everbell-note" not in (await delete(world, "first")).headers


async def test_the_message_after_a_deletion_has_an_undo_button(world, admin):
    await world.job()
    await admin.open("jobs/1/delete")
    await admin.press("Delete")
    assert "Undeleted nightly" in (await admin.press("Undo")).text
    assert (await world.local.get("/jobs/nightly")).data["enabled"] is False


async def test_an_interval_keeps_its_times(world):
    await world.job(schedule="@every 336h")
    before = await world.store.get_job(1)
    await delete(world)
    world.clock.us += KEPT_US // 2

    await undeleting(world)
    after = await jobs.set_enabled(world.services, LOCAL, "nightly", enabled=True)

    assert after.next_slot_us == before.next_slot_us


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, []),
        ({"action": {"kind": "external"}}, ["ping URL"]),
        ({"start_by_url": True}, ["start URL"]),
        ({"schedule": "H H H H H *"}, ["`H`"]),
    ],
)
async def test_notes_name_only_what_the_job_has(world, fields, expected):
    await world.job(**fields)
    await delete(world)

    notes = " ".join((await undeleting(world)).json()["notes"])

    assert [word for word in ("ping URL", "start URL", "`H`") if word in notes] == expected


async def test_the_old_page_has_an_undo_button(world, admin):
    await world.job()
    await delete(world)

    assert "nightly was deleted" in (await admin.open("jobs/1")).text
    assert "Undeleted nightly" in (await admin.press("Undo")).text


@pytest.mark.parametrize(("action", "is_offered"), [(HOOK, True), (COMMAND, False)])
async def test_undo_is_offered_only_to_those_who_may_use_it(world, with_key, action, is_offered):
    await world.job(action=action)
    writer = await with_key(scopes=["read", "write"])
    reader = await with_key(scopes=["read"])
    await writer.open("jobs/1/delete")

    message = await writer.press("Delete")

    assert "Deleted nightly" in message.text
    assert ("Undo" in message.text) == is_offered
    assert ("Undo" in (await writer.open("jobs/1")).text) == is_offered
    assert "Undo" not in (await reader.open("jobs/1")).text
