"""A request's idempotency key, change, audit entry and response are stored in one transaction."""

import asyncio

import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore
from everbell.usecases import idempotency
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs

KEY = {"idempotency-key": "once"}
HOOK = {"kind": "http", "url": "http://example.com/hook"}
JOB = {"name": "new", "action": HOOK}
HOUR_US = 3_600_000_000
REQUESTS = [
    pytest.param("/projects", {"name": "shop"}, "project.create", id="project"),
    pytest.param("/jobs", JOB, "job.create", id="job"),
    pytest.param("/jobs/nightly/runs", {}, "run.start", id="run"),
    pytest.param("/jobs/nightly/runs", {"at": "2h"}, "run.start", id="later run"),
    pytest.param("/jobs/nightly/runs", {"at": "2h", "key": "ann"}, "run.start", id="keyed run"),
]


@pytest.fixture
async def on_sqlite(sqlite_file):
    store = await SqliteStore.open(sqlite_file)
    yield store
    await store.close()


@pytest.fixture
async def on_postgres(postgres_server):
    async with postgres_server.empty_store() as url:
        store = await PostgresStore.open(url)
        yield store
        await store.close()


@pytest.fixture
async def on_rqlite(rqlite_cluster):
    rqlite_cluster.empty()
    store = await rqlite_cluster.open_store()
    yield store
    await store.close()


@pytest.fixture(
    params=[
        "on_sqlite",
        pytest.param("on_postgres", marks=pytest.mark.requires("postgres")),
        pytest.param("on_rqlite", marks=pytest.mark.requires("rqlite")),
    ]
)
def on_any(request, memory_world):
    return type(memory_world)(request.getfixturevalue(request.param))


async def changes(world):
    return [entry.what for entry in await world.store.list_audit(None, 100)]


@pytest.mark.parametrize(("path", "body", "change"), REQUESTS)
async def test_requests_that_race_for_a_key_get_one_change_and_one_response(
    on_any, path, body, change
):
    await on_any.job()
    before = await changes(on_any)

    responses = await asyncio.gather(
        *(on_any.local.post(path, body, headers=KEY) for _ in range(6))
    )

    assert {response.status for response in responses} == {201}
    assert len({response.text for response in responses}) == 1
    assert sum("idempotent-replayed" not in response.headers for response in responses) == 1
    assert await changes(on_any) == [change, *before]


async def test_a_job_whose_response_cannot_be_stored_is_not_stored(on_any, monkeypatch):
    def fail(*_):
        raise StoreUnavailable("the disk is full")

    monkeypatch.setattr(idempotency, "sealed", fail)

    assert (await on_any.local.post("/jobs", JOB, headers=KEY)).status == 503
    assert (await on_any.local.get("/jobs")).data == []


@pytest.mark.parametrize(("path", "body", "change"), REQUESTS)
async def test_a_request_commits_once(world, monkeypatch, path, body, change):
    await world.job()
    await world.local.post("/jobs/nightly/runs", {"at": "1h"})  # the first one counts the quota
    writer = world.store._writer
    call = writer.call
    writes = []
    monkeypatch.setattr(writer, "call", lambda operation: writes.append(1) or call(operation))

    await world.local.post(path, body, headers=KEY)

    assert (await changes(world))[0] == change
    assert len(writes) == 1


async def test_a_replay_has_the_start_url_of_the_stored_job(world):
    await world.job()
    hooked = JOB | {"start_by_url": True}
    first = await world.local.post("/jobs", hooked, headers=KEY)

    replay = await world.local.post("/jobs", hooked, headers=KEY)

    stored = await world.local.get("/jobs/new")
    assert first.data["start_url"] == replay.data["start_url"] == stored.data["start_url"]


async def test_a_refused_request_leaves_its_key_for_the_corrected_one(world):
    assert (await world.local.post("/jobs", JOB | {"project": "typo"}, headers=KEY)).status == 404

    assert (await world.local.post("/jobs", JOB, headers=KEY)).status == 201


async def test_a_repetition_gets_the_response_although_a_new_request_would_be_refused(world):
    reminder = JOB | {"schedule": "@at 2026-02-02T03:00:00Z"}
    first = await world.local.post("/jobs", reminder, headers=KEY)
    world.clock.us += 48 * HOUR_US
    await world.local.delete("/jobs/new")
    assert (await world.local.post("/jobs", reminder)).status == 422

    replay = await world.local.post("/jobs", reminder, headers=KEY)

    assert replay.status == 201
    assert replay.json() == first.json()


async def test_a_repetition_spares_a_retired_job_of_that_name(world):
    await world.local.post("/jobs", JOB, headers=KEY)
    job = await world.store.get_job(1)
    await jobs.set_retired(world.services, LOCAL, job, is_retired=True)

    await world.local.post("/jobs", JOB, headers=KEY)

    assert (await world.store.get_job(1)).is_retired


async def test_a_repetition_has_each_warning_once(world):
    await world.job(enabled=False)
    first = await world.local.post("/jobs/1/runs", {"at": "2h"}, headers=KEY)

    replay = await world.local.post("/jobs/1/runs", {"at": "2h"}, headers=KEY)

    assert len(first.json()["notes"]) == 1
    assert len(replay.json().get("notes", [])) <= 1


@pytest.mark.parametrize(("path", "body"), [("/jobs", JOB), ("/projects", {"name": "shop"})])
async def test_a_repetition_finds_what_a_node_of_2_0_stored_before_it_died(
    world, monkeypatch, path, body
):
    with monkeypatch.context() as patched:
        receipt = idempotency.receipt
        patched.setattr(idempotency, "receipt", lambda services, plan, _: receipt(services, plan))
        first = await world.local.post(path, body, headers=KEY)

    replay = await world.local.post(path, body, headers=KEY)

    assert replay.data == first.data
    assert replay.headers["idempotent-replayed"] == "true"
