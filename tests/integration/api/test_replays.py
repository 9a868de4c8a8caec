"""A request that is repeated with its idempotency key gets the first response again."""

import asyncio

import pytest

from everbell.api.table import ENDPOINTS
from everbell.client.operations import OPERATIONS, Repeat

KEY = {"idempotency-key": "once"}
JOB = {"name": "new", "action": {"kind": "http", "url": "http://example.com/hook"}}
BODIES = {
    "POST /projects": [{"name": "shop"}],
    "POST /jobs": [JOB, [JOB], []],
    "POST /jobs/{id}/runs": [{}, {"at": "2h"}],
}


def lasting_headers(response):
    own = {"x-request-id", "idempotent-replayed"}
    return {name: value for name, value in response.headers.items() if name not in own}


def test_each_route_that_creates_under_a_key_is_tested():
    rows = OPERATIONS.values()
    with_key = {f"{row.method} {row.path}" for row in rows if row.repeat is Repeat.WITH_KEY}
    assert with_key == BODIES.keys()


@pytest.mark.parametrize(
    ("route", "body"), [(route, body) for route, bodies in BODIES.items() for body in bodies]
)
async def test_a_replay_has_the_first_status_headers_and_body(world, route, body):
    job = await world.job()
    path = route.removeprefix("POST ").format(id=job["id"])
    first = await world.local.post(path, body, headers=KEY)
    world.clock.us += 1_000_000
    replay = await world.local.post(path, body, headers=KEY)
    assert first.status == 201
    assert replay.status == 201
    assert replay.json() == first.json()
    assert lasting_headers(replay) == lasting_headers(first)
    assert replay.headers["idempotent-replayed"] == "true"


async def test_the_etag_of_a_replay_does_not_overwrite_a_later_change(world):
    await world.local.post("/jobs", JOB, headers=KEY)
    await world.local.patch("/jobs/1", {"description": "later"})
    replay = await world.local.post("/jobs", JOB, headers=KEY)
    condition = {"if-match": replay.headers["etag"]}
    path = replay.headers["location"].removeprefix("/api/v1")
    assert (await world.local.patch(path, {"description": ""}, headers=condition)).status == 412


async def test_two_credentials_with_the_same_key_and_body_get_one_run(world):
    await world.job()
    ann = await world.client(scopes=["read", "run"])
    bob = await world.client(scopes=["read", "run"])
    first = await ann.post("/jobs/1/runs", {}, headers=KEY)

    second = await bob.post("/jobs/1/runs", {}, headers=KEY)

    assert second.headers["idempotent-replayed"] == "true"
    assert [run["id"] for run in (await ann.get("/runs")).data] == [first.data["id"]]


async def test_a_credential_cannot_block_the_key_of_another(world):
    await world.job()
    ann = await world.client(scopes=["read", "run"])
    bob = await world.client(scopes=["read", "run"])
    await ann.post("/jobs/1/runs", {"reason": "first"}, headers=KEY)

    await bob.post("/jobs/1/runs", {"reason": "second"}, headers=KEY)

    assert len((await ann.get("/runs")).data) == 2


def test_the_server_takes_a_key_with_each_change_that_clients_repeat():
    with_key = {endpoint.name for endpoint in ENDPOINTS if "idempotency-key" in endpoint.headers}
    repeats = {Repeat.WITH_KEY, Repeat.SETS_STATE}
    assert with_key == {name for name, row in OPERATIONS.items() if row.repeat in repeats}


async def test_a_repeated_edit_keeps_a_later_change(world):
    await world.job()
    first = await world.local.patch("/jobs/1", {"description": "first"}, headers=KEY)
    await world.local.patch("/jobs/1", {"description": "later"})

    replay = await world.local.patch("/jobs/1", {"description": "first"}, headers=KEY)

    assert (await world.local.get("/jobs/1")).data["description"] == "later"
    assert replay.json() == first.json()
    assert lasting_headers(replay) == lasting_headers(first)


async def test_a_repeated_deletion_spares_the_job_that_has_taken_the_name(world):
    await world.local.post("/jobs", JOB)
    await world.local.delete("/jobs/new", headers=KEY)
    await world.local.post("/jobs", JOB)

    replay = await world.local.delete("/jobs/new", headers=KEY)

    assert replay.status == 204
    assert (await world.local.get("/jobs/new")).status == 200


async def test_a_repeat_waits_for_the_first_request(world):
    await world.local.post("/jobs", JOB)

    responses = await asyncio.gather(
        world.local.delete("/jobs/new", headers=KEY), world.local.delete("/jobs/new", headers=KEY)
    )

    assert [response.status for response in responses] == [204, 204]
    assert sum("idempotent-replayed" in response.headers for response in responses) == 1


async def test_a_change_that_has_failed_is_tried_again(world):
    assert (await world.local.delete("/jobs/new", headers=KEY)).status == 404
    await world.local.post("/jobs", JOB)

    await world.local.delete("/jobs/new", headers=KEY)

    assert (await world.local.get("/jobs/new")).status == 404


async def test_the_key_of_a_change_does_not_stop_that_of_another_job(world):
    await world.local.post("/jobs", [JOB, JOB | {"name": "other"}])
    await world.local.delete("/jobs/new", headers=KEY)

    await world.local.delete("/jobs/other", headers=KEY)

    assert (await world.local.get("/jobs/other")).status == 404


async def test_a_repeated_request_does_not_run_the_job_that_has_taken_the_name(world):
    await world.local.post("/jobs", JOB)
    await world.local.post("/jobs/new/runs", {}, headers=KEY)
    await world.local.patch("/jobs/new", {"name": "old"})
    await world.local.post("/jobs", JOB)

    for _ in range(2):
        assert (await world.local.post("/jobs/new/runs", {}, headers=KEY)).status == 422

    assert [run["job"] for run in (await world.local.get("/runs")).data] == ["old"]
