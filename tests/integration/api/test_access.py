"""Access rights: keys, scopes, and projects that other keys cannot see.

`world.local` may do everything, `world.anyone` sends no key, and `world.client(...)` has a new key.
A *bound* key belongs to one project. The clock starts in 2026, and only a test moves it.
"""

import base64
import re
from types import SimpleNamespace

import pytest

from everbell.api.table import ENDPOINTS
from everbell.domain.run import RunKey
from support.callers.asgi import AsgiClient

HOOK = {"kind": "http", "url": "http://example.com/hook"}
SEC = 1_000_000


async def new_key(world, **fields):
    return (await world.local.post("/credentials", fields)).data


def headers_of(key):
    return {"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}


async def list_jobs(world, headers):
    return await world.anyone.get("/jobs", headers=headers)


async def test_a_key_works_in_its_own_headers_as_bearer_and_as_basic(world):
    key = await new_key(world, name="ci")
    pair = f"{key['api_key']}:{key['api_secret']}"
    bearer = {"authorization": f"Bearer {pair}"}
    basic = {"authorization": "Basic " + base64.b64encode(pair.encode()).decode()}

    for headers in (headers_of(key), bearer, basic):
        assert (await list_jobs(world, headers)).status == 200, headers


async def test_a_new_key_has_a_long_secret_that_is_shown_only_once(world):
    key = await new_key(world, name="ci")

    assert len(key["api_secret"]) >= 43  # 256 bits in Base64
    assert key["api_key"].startswith("eb_")
    assert "api_secret" not in (await world.local.get(f"/credentials/{key['id']}")).data
    assert key["api_secret"] not in (await world.local.get("/credentials")).text


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"x-api-key": "eb_no"},
        {"x-secret-key": "no"},
        {"x-api-key": "eb_no", "x-secret-key": "no"},
        {"authorization": "Bearer x"},
        {"authorization": "Bearer eb_no:no"},
        {"authorization": "Basic !!!"},
        {"authorization": "Basic /////w=="},
        {"authorization": "Negotiate abc"},
        {"everbell.local": "true", "x-everbell-local": "True"},
    ],
)
async def test_without_a_good_key_only_public_endpoints_open(world, headers):
    for endpoint in ENDPOINTS:
        world.clock.us += 60 * SEC  # so that the address isn't blocked for its failures
        path = endpoint.path.replace("{id}", "1")

        answer = await world.anyone.request(endpoint.method, path, {}, headers=headers)

        is_public = endpoint.scope is None
        if is_public:
            assert answer.status == 200, path
        else:
            assert answer.status == 401, path
            assert answer.json()["hint"]
            assert answer.headers["www-authenticate"].startswith("Bearer")


async def test_a_key_from_another_server_can_be_added_once(memory_world):
    key = {"api_key": "a1" * 32, "api_secret": "b2" * 60}

    client = await memory_world.client(**key)

    assert client.headers == headers_of(key)
    assert (await client.get("/jobs")).status == 200
    assert (await memory_world.local.post("/credentials", key)).status == 409


@pytest.mark.parametrize(
    "key", [{"api_key": "a1" * 32}, {"api_key": "short", "api_secret": "b2" * 60}]
)
async def test_a_key_from_another_server_needs_a_secret_and_enough_length(memory_world, key):
    assert (await memory_world.local.post("/credentials", key)).status == 422


async def test_an_expired_key_is_refused(world):
    headers = headers_of(await new_key(world, expires_in=60))
    assert (await list_jobs(world, headers)).status == 200

    world.clock.us += 61 * SEC

    assert (await list_jobs(world, headers)).status == 401


async def test_rotation_ends_the_old_secret_after_its_grace_and_revocation_the_new_one(world):
    key = await new_key(world)
    rotated = await world.local.post(f"/credentials/{key['uuid']}/rotate", {"grace": 3600})
    old = headers_of(key)
    new = {**old, "x-secret-key": rotated.data["api_secret"]}

    # Both secrets work during the grace period, and only the new one after it.
    assert (await list_jobs(world, old)).status == 200
    assert (await list_jobs(world, new)).status == 200
    world.clock.us += 3600 * SEC
    assert (await list_jobs(world, old)).status == 401
    assert (await list_jobs(world, new)).status == 200

    # A revoked key is refused, and can't be rotated.
    assert (await world.local.delete(f"/credentials/{key['api_key']}")).status == 204
    refused = await list_jobs(world, new)
    assert refused.status == 401
    assert "revoked" in refused.json()["detail"]
    assert (await world.local.post(f"/credentials/{key['id']}/rotate")).status == 409


async def test_scopes_bound_what_a_key_may_do(world):
    reader = await world.client(scopes=["read"])
    runner = await world.client(scopes=["read", "run"])
    writer = await world.client(scopes=["read", "write"])
    job = await world.job()
    url = f"/jobs/{job['id']}"

    assert (await reader.get(url)).status == 200
    assert (await reader.post(f"{url}/runs")).status == 403
    assert (await runner.post(f"{url}/runs")).status == 201
    assert (await runner.patch(url, {"description": "x"})).status == 403
    assert (await writer.patch(url, {"description": "x"})).status == 200
    assert (await writer.post("/credentials", {})).status == 403
    refused = await reader.delete(url)
    assert "write" in refused.json()["detail"]


@pytest.fixture
async def yours(world):
    """There are two projects: "mine" is empty, and "yours" has these things."""
    await world.local.post("/projects", {"name": "mine"})
    project = (await world.local.post("/projects", {"name": "yours"})).data
    job = await world.job(name="secret job", project="yours")
    run = (await world.local.post(f"/jobs/{job['id']}/runs")).data
    hold = (await world.local.post(f"/jobs/{job['id']}/hold", {})).data
    key = await new_key(world, project="yours", scopes=["admin"])
    assert (await world.local.put("/limits/db?project=yours", {"most": 1})).status < 300
    await AsgiClient(world.app, headers=headers_of(key)).post("/sign-in-links")
    [link] = (await world.local.get("/sessions")).data
    return SimpleNamespace(project=project, job=job, run=run, hold=hold, key=key, link=link)


@pytest.fixture
async def my_admin(world, yours):
    """A client with all scopes, bound to the project "mine"."""
    return await world.client(project="mine", scopes=["read", "run", "write", "admin"])


def valid_body(endpoint, kind):
    """Return a body that the endpoint accepts, so that only the id can be refused."""
    by_name = {
        "credentials_change": {"scopes": ["read"]},
        "jobs_cancel_key": {"key": "k"},
        "jobs_cancel_prefix": {"prefix": "k"},
        "jobs_mark_done": {"slot": "2026-01-01T00:00:00Z"},
    }
    if endpoint.name in by_name:
        return by_name[endpoint.name]
    by_kind = {"projects": {"name": "x"}, "limits": {"most": 2}, "holds": {"missed": "skip"}}
    if kind in by_kind:
        return by_kind[kind]
    return {"name": "x", "action": HOOK} if endpoint.method in ("PUT", "PATCH") else {}


def requests_by_id(ids_by_kind):
    """Yield (method, path, body) for each endpoint that takes an id, and each id of its kind."""
    for endpoint in ENDPOINTS:
        kind = endpoint.path.split("/")[1]
        # Nodes are refused to all who are bound to a project; names of secrets are their own.
        if "{id}" not in endpoint.path or kind in ("nodes", "agents", "people", "secrets"):
            continue
        body = valid_body(endpoint, kind) if endpoint.body else None
        for id in ids_by_kind[kind]:
            yield endpoint.method, endpoint.path.replace("{id}", str(id)), body


async def test_no_endpoint_finds_a_thing_of_another_project_by_its_id(yours, my_admin):
    ids_by_kind = {
        "projects": [yours.project["id"], yours.project["uuid"], "yours"],
        "jobs": [yours.job["id"], yours.job["uuid"], "secret%20job"],
        "runs": [yours.run["id"]],
        "holds": [yours.hold["id"]],
        "credentials": [yours.key["id"], yours.key["uuid"], yours.key["api_key"]],
        "limits": ["db?project=yours"],
        "sessions": [yours.link["id"]],
    }

    for method, path, body in requests_by_id(ids_by_kind):
        answer = await my_admin.request(method, path, body)

        assert answer.status == 404, (method, path, answer.text)
        # A response may repeat these parts of a path, but must mention no other secret.
        own_words = re.sub("signing-secret|secret%20job|secret job", "", answer.text)
        assert "secret" not in own_words, (method, path)


async def test_lists_leave_out_the_things_of_another_project(world, yours, my_admin):
    for path, hidden in (
        ("/projects", yours.project),
        ("/jobs", yours.job),
        ("/runs", yours.run),
        ("/holds", yours.hold),
        ("/credentials", yours.key),
        ("/sessions", yours.link),
    ):
        all_ids = [item["id"] for item in (await world.local.get(path)).data]
        my_ids = [item["id"] for item in (await my_admin.get(path)).data]

        assert hidden["id"] in all_ids, path
        assert hidden["id"] not in my_ids, path

    assert (await my_admin.get("/jobs")).json()["page"]["total"] == 0
    assert (await my_admin.get("/projects")).json()["page"]["total"] == 1


async def test_a_filter_or_a_body_that_names_another_project_finds_nothing(yours, my_admin):
    for path in ("/jobs?project=yours", "/runs?project=yours", f"/runs?job={yours.job['id']}"):
        assert (await my_admin.get(path)).status == 404, path

    for path, body in (
        ("/jobs", {"name": "x", "action": HOOK, "project": "yours"}),
        ("/credentials", {"project": "yours"}),
        ("/holds", {"scope": "project", "target": "yours"}),
        ("/holds", {"scope": "job", "target": yours.job["id"]}),
    ):
        assert (await my_admin.post(path, body)).status == 404, (path, body)


async def test_what_a_bound_key_creates_is_in_its_project(world, my_admin):
    mine = (await world.local.get("/projects/mine")).data

    job = (await my_admin.post("/jobs", {"name": "own", "action": HOOK})).data
    key = (await my_admin.post("/credentials", {})).data

    assert job["project_id"] == mine["id"]
    assert (await my_admin.get("/jobs/own")).status == 200
    assert key["project_id"] == mine["id"]


async def test_bound_keys_do_not_touch_what_all_share(world):
    await world.local.post("/projects", {"name": "mine"})
    client = await world.client(project="mine", scopes=["admin"])

    assert (await client.post("/projects", {"name": "other"})).status == 403
    assert (await client.delete("/projects/mine")).status == 403
    assert (await client.post("/holds", {"scope": "all"})).status == 403

    # The key sees a global hold, but can't release it.
    hold = (await world.local.post("/holds", {"scope": "all"})).data
    assert (await client.get("/holds")).data[0]["scope"] == "all"
    assert (await client.post(f"/holds/{hold['id']}/release", {"missed": "skip"})).status == 403


async def test_only_an_admin_sets_and_releases_a_global_hold(world):
    writer = await world.client(scopes=["read", "run", "write"])
    refused = await writer.post("/holds", {"scope": "all"})
    assert refused.status == 403
    assert refused.json()["code"] == "forbidden"
    assert "'admin'" in refused.json()["detail"]

    admin = await world.client(scopes=["admin"])
    hold = (await admin.post("/holds", {"scope": "all"})).data
    release = f"/holds/{hold['id']}/release"
    assert (await writer.post(release, {"missed": "skip"})).status == 403
    assert (await admin.post(release, {"missed": "skip"})).status == 200


async def test_a_hidden_job_gets_the_same_message_as_a_missing_one(world):
    await world.local.post("/projects", {"name": "mine"})
    job = await world.job(name="hidden")
    client = await world.client(project="mine")

    hidden = (await client.get(f"/jobs/{job['id']}")).json()
    missing = (await client.get("/jobs/4242")).json()

    for problem in (hidden, missing):
        assert {"instance", "request_id"} <= problem.keys()
    assert hidden["detail"].replace(str(job["id"]), "4242") == missing["detail"]


async def test_a_hidden_run_gets_the_same_message_as_a_missing_one(world, yours, my_admin):
    hidden_id = yours.run["id"]
    missing_id = RunKey(world.clock.us, 4242).id

    hidden = await my_admin.get(f"/runs/{hidden_id}")
    missing = await my_admin.get(f"/runs/{missing_id}")

    assert (await world.local.get(f"/runs/{hidden_id}")).status == 200
    assert hidden.status == 404
    assert hidden.json()["detail"].replace(hidden_id, missing_id) == missing.json()["detail"]


async def test_unusable_credentials_are_refused(world):
    for body, pointer in (
        ({"scopes": []}, "/scopes"),
        ({"scopes": ["root"]}, "/scopes/0"),
        ({"expires_in": -1}, "/expires_in"),
        ({"expires_at": "2020-01-01T00:00:00Z"}, "/expires_at"),
        ({"expires_at": "x"}, "/expires_at"),
        ({"name": "a\u0000"}, "/name"),
        ({"nam": "a"}, "/nam"),
    ):
        refused = await world.local.post("/credentials", body)

        assert refused.status == 422, refused.text
        assert refused.json()["errors"][0]["pointer"] == pointer


@pytest.mark.parametrize("grace", [-1, 1e9])
async def test_a_negative_or_huge_grace_period_is_refused(world, grace):
    key = await new_key(world)

    refused = await world.local.post(f"/credentials/{key['id']}/rotate", {"grace": grace})

    assert refused.status == 422


async def test_rotating_an_expired_key_warns(world):
    key = await new_key(world, expires_in=5)
    path = f"/credentials/{key['id']}/rotate"
    assert "has expired" not in (await world.local.post(path, {})).text

    await world.clock.sleep(5)

    assert "has expired" in (await world.local.post(path, {})).text
