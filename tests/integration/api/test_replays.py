"""A request that is repeated with its idempotency key gets the first response again."""

import pytest

from everbell.api.table import ENDPOINTS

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


def test_each_route_that_takes_a_key_is_tested():
    with_key = {endpoint.route for endpoint in ENDPOINTS if "idempotency-key" in endpoint.headers}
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
