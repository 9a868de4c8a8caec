"""What Scheduler0's clients can't show: repeated requests, other tenants, and the examples' shapes.

The published client itself: tests/e2e/other_schedulers/test_scheduler0_client.py.
"""

import dataclasses
import json

import pytest

from everbell.config.schema import Execution

HOOK = {"name": "hook", "type": "webhook_url", "webhookUrl": "http://a.example/", "createdBy": "me"}


@pytest.fixture
async def client(memory_world):
    """Return a client of Scheduler0 with all rights."""
    client = await memory_world.client(scopes=["admin"], name="app")
    client.headers["x-account-id"] = "2"
    return client


async def created(answer):
    assert answer.status in (201, 202), answer.text
    return answer.data


async def test_the_requests_of_the_node_example(memory_world, client):
    project = await created(
        await client.post(
            "/api/v1/projects", {"name": "@sample project", "description": "d", "createdBy": "n"}
        )
    )
    executor = await created(
        await client.post(
            "/api/v1/executors",
            HOOK
            | {
                "webhookSecret": "secret",
                "webhookHeaders": '{"Content-Type": "application/json", "x-team": "a"}',
                "webhookMethod": "POST",
                "webhookTimeout": 30,
                "webhookRetries": 3,
            },
        )
    )
    job = {
        "spec": "@every 1m",
        "executorId": executor["id"],
        "projectId": project["id"],
        "startDate": "2026-02-02T02:41:07.5Z",
        "data": '{"jobId":0}',
        "timezone": "UTC",
        "createdBy": "n",
    }
    task = await created(await client.post("/api/v1/jobs", [job]))
    own = (await memory_world.local.get(f"/jobs/{task}")).data
    assert own["next_run"] == "2026-02-02T02:41:07.500000Z"
    assert own["name"].startswith("hook ")
    assert own["action"] == {
        "kind": "http",
        "url": "http://a.example/",
        "method": "POST",
        "headers": {"x-team": "a"},
        "body": None,
        "success": ["2xx"],
        "batch": True,
        "format": "scheduler0",
    }
    assert own["timeout"] == 30
    assert own["retry"]["max"] == 3
    [entry] = (await memory_world.local.get("/audit?limit=1")).data
    assert entry["what"] == "job.create"
    assert entry["who"] == "app (n)"


async def test_jobs_with_their_own_address_as_in_older_versions(client):
    job = {
        "spec": "@every 1m",
        "projectId": 1,
        "executionType": "http",
        "data": "{}",
        "timezone": "America/New_York",
        "callbackUrl": "http://localhost:3000/callback",
    }
    await created(await client.post("/v1/projects", {"name": "sample project"}))
    await created(await client.post("/v1/jobs", [job] * 2))
    found = (await client.get("/v1/jobs?projectId=1&limit=10&offset=0")).data
    assert [one["timezone"] for one in found["jobs"]] == ["America/New_York"] * 2
    assert found["jobs"][0]["executorId"] is None


async def test_a_job_without_spec_runs_once_even_if_its_time_has_just_passed(client):
    executor = await created(await client.post("/executors", HOOK))
    job = {"executorId": executor["id"], "timezone": "UTC"}
    for start, shown in (
        ("2026-03-01T00:00:00Z", "2026-03-01T00:00:00Z"),
        ("2026-02-02T02:39:59Z", "2026-02-02T02:40:01Z"),
    ):
        task = await created(await client.post("/jobs", [{**job, "startDate": start}]))
        found = (await client.get(f"/jobs/{task}")).data
        assert found["spec"] == ""
        assert found["startDate"] == shown
    refused = await client.post("/jobs", [job])
    assert refused.json()["message"] == "/0/spec is missing (give `spec`, `startDate` or both)"


async def test_a_repeated_request_creates_its_jobs_once(memory_world, client):
    executor = await created(await client.post("/executors", HOOK))
    jobs = [{"executorId": executor["id"], "spec": "@hourly", "timezone": "UTC"}] * 3
    key = {"idempotency-key": "abc"}
    first = await created(await client.post("/jobs", jobs, headers=key))
    assert await created(await client.post("/jobs", jobs, headers=key)) == first
    assert (await client.get("/jobs")).data["total"] == 3
    assert await created(await client.post("/jobs", jobs)) != first

    once, key = (
        [jobs[0] | {"spec": "", "startDate": "2026-02-02T02:40:02Z"}],
        {"idempotency-key": "d"},
    )
    again = await created(await client.post("/jobs", once, headers=key))
    memory_world.clock.us += 5_000_000
    assert await created(await client.post("/jobs", once, headers=key)) == again

    output = (await client.get(f"/async-tasks/{first}")).data["output"]
    assert len(json.loads(output)) == 3


async def test_a_change_of_an_executor_replaces_the_headers_of_its_jobs(memory_world, client):
    executor = await created(await client.post("/executors", HOOK | {"webhookHeaders": "x-a: 1"}))
    task = await created(
        await client.post("/jobs", [{"executorId": executor["id"], "spec": "@hourly"}])
    )
    tagged = {"tags": ["mine", f"scheduler0-executor={executor['id']}"]}
    await memory_world.local.patch(f"/jobs/{task}", tagged)
    change = {"name": "hook", "webhookMethod": "GET", "webhookHeaders": {"x-b": "2"}}
    assert (await client.put(f"/executors/{executor['id']}", change)).status == 200
    action = (await memory_world.local.get(f"/jobs/{task}")).data["action"]
    assert action["headers"] == {"x-b": "2"}
    assert action["method"] == "GET"
    assert action["url"] == "http://a.example/"
    assert action["batch"] is False

    other = await created(await client.post("/executors", HOOK | {"name": "other"}))
    moved = await client.put(f"/jobs/{task}", {"executorId": other["id"], "data": ""})
    assert moved.data["executorId"] == other["id"]
    assert moved.data["data"] == ""
    own = (await memory_world.local.get(f"/jobs/{task}")).data
    assert own["tags"] == ["mine", f"scheduler0-executor={other['id']}"]


async def test_a_tenant_sees_and_uses_only_its_own_records(memory_world, client):
    ids = {}
    for name in ("one", "two"):
        project = (await memory_world.local.post("/projects", {"name": name})).data["id"]
        tenant = await memory_world.client(project=project, scopes=["read", "write"])
        tenant.headers["x-account-id"] = "7"
        executor = (await created(await tenant.post("/executors", HOOK)))["id"]
        job = {"executorId": executor, "spec": "@hourly", "projectId": project}
        ids[name] = (project, executor, await created(await tenant.post("/jobs", [job])))
    project, executor, task = ids["one"]
    assert (await tenant.get("/jobs")).data["total"] == 1
    assert (await tenant.get("/executors")).data["total"] == 1
    for path in (f"jobs/{task}", f"executors/{executor}", f"projects/{project}"):
        assert (await tenant.get(f"/{path}")).status == 404, path
        assert (await tenant.delete(f"/{path}")).status == 404, path
    for path in (f"async-tasks/{task}", f"executions?jobId={task}", f"jobs?projectId={project}"):
        assert (await tenant.get(f"/{path}")).status == 404, path
    stolen = await tenant.post("/jobs", [{"executorId": executor, "spec": "@hourly"}])
    assert stolen.json()["message"].startswith(f"no executor '{executor}'")
    assert (await client.get("/jobs")).data["total"] == 2


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "message"),
    [
        ("POST", "/jobs", [], 422, "is an empty list"),
        ("POST", "/jobs", [5], 422, "/0 is not a JSON object"),
        ("POST", "/jobs", [{"timezone": "UTC"}], 422, "/0/spec is missing"),
        (
            "POST",
            "/jobs",
            [{"callbackUrl": "http://a.example/", "spec": "x"}],
            422,
            "a cron expression has",
        ),
        ("POST", "/projects", [], 422, "must be a JSON object"),
        ("POST", "/executors", {"name": "a", "type": "cloud_function"}, 422, "is not supported"),
        ("POST", "/executors", {"name": "a", "webhookUrl": "nowhere"}, 422, "/action/url"),
        ("GET", "/jobs?orderBy=name", None, 422, "orderBy is 'name'"),
        ("GET", "/executions?state=lost", None, 422, "state is 'lost'"),
        ("GET", "/executions?startDate=soon", None, 422, "startDate is not a time"),
        ("GET", "/async-tasks/1-99999999999", None, 404, "no request"),
        ("GET", "/local-executors/1/jobs", None, 404, "Everbell has no accounts"),
        ("PATCH", "/jobs/1", {}, 405, "PATCH is not allowed here"),
    ],
)
async def test_errors_have_a_message(client, method, path, body, status, message):
    refused = await client.request(method, path, body)
    assert refused.status == status, refused.text
    assert message in refused.json()["message"]


async def test_other_programs_do_not_reach_these_routes(memory_world):
    assert isinstance((await memory_world.local.get("/jobs")).data, list)
    assert (await memory_world.local.get("/executors")).status == 404


@pytest.mark.parametrize("start", ["2026-02-02T03:00:00Z", "2026-02-02T02:00:00Z"])
async def test_a_one_time_job_that_is_sent_back_keeps_its_time(memory_world, client, start):
    job = {"callbackUrl": "http://a.example/", "startDate": start}
    path = "/jobs/" + await created(await client.post("/jobs", job))
    shown = (await client.get(path)).data
    memory_world.clock.us += 3600 * 1_000_000
    for sent in (shown, job):
        changed = (await client.put(path, sent | {"data": "new"})).data
        assert changed["data"] == "new"
        assert changed["startDate"] == shown["startDate"]
    again = (await client.put(path, {"startDate": "2026-02-02T03:39:59Z"})).data
    assert again["startDate"] == "2026-02-02T03:40:01Z"


@pytest.mark.parametrize("first", [{"callbackUrl": "http://a.example/"}, {}])
async def test_a_job_gets_a_new_callback_url(memory_world, client, first):
    path = "/jobs/" + await created(await client.post("/jobs", {"spec": "@hourly", **first}))
    await client.put(path, {"callbackUrl": "http://b.example/"})
    job = (await memory_world.local.get(path)).data
    assert job["action"].get("url") == "http://b.example/"
    assert job["action"]["format"] == "scheduler0"
    assert job["enabled"]
    assert job["tags"] == []


async def test_a_job_that_is_sent_back_keeps_the_retries_of_the_server(memory_world):
    world = dataclasses.replace(memory_world, execution=Execution(retry_max=2))
    client = await world.client(scopes=["admin"])
    client.headers["x-account-id"] = "2"
    job = {"spec": "@hourly", "callbackUrl": "http://a.example/"}
    path = "/jobs/" + await created(await client.post("/jobs", job))
    await client.put(path, (await client.get(path)).data)
    assert (await world.local.get(path)).data["retry"]["max"] == 2


@pytest.mark.parametrize("first", [{"callbackUrl": "http://a.example/", "status": "inactive"}, {}])
async def test_a_one_time_job_that_could_not_run_yet_runs_late(memory_world, client, first):
    job = {"startDate": "2026-02-02T02:40:00Z"}
    path = "/jobs/" + await created(await client.post("/jobs", job | first))
    memory_world.clock.us += 60 * 1_000_000
    await client.put(path, job | {"callbackUrl": "http://a.example/", "status": "active"})
    assert (await memory_world.local.get(path)).data["next_run"] == "2026-02-02T02:41:01Z"


@pytest.mark.parametrize(
    ("executor_fields", "job_fields"),
    [({}, {}), ({}, {"retryMax": 3}), ({"webhookRetries": 3}, {})],
)
async def test_retries_keep_the_delay_of_the_server(memory_world, executor_fields, job_fields):
    world = dataclasses.replace(memory_world, execution=Execution(retry_max=2, retry_delay=7200))
    client = await world.client(scopes=["admin"])
    client.headers["x-account-id"] = "2"
    executor = await created(await client.post("/executors", HOOK | executor_fields))
    job = {"spec": "@hourly", "executorId": executor["id"], **job_fields}
    path = "/jobs/" + await created(await client.post("/jobs", job))
    await client.put(path, (await client.get(path)).data)
    assert (await world.local.get(path)).data["retry"]["delay"] == 7200


@pytest.mark.parametrize("creator", ["ann", ""])
async def test_the_audit_log_names_who_made_a_change(memory_world, client, creator):
    people = {"createdBy": creator, "modifiedBy": "bob", "deletedBy": ""}
    executor = await created(await client.post("/executors", HOOK))
    await client.put(f"/executors/{executor['id']}", {"name": "other", **people})
    [entry] = (await memory_world.local.get("/audit?limit=1")).data
    assert entry["who"] == "app (bob)"


async def test_a_job_has_the_tls_of_its_executor_until_it_leaves(memory_world, client):
    own = memory_world.local
    hook = HOOK | {"webhookUrl": "https://a.example/"}
    private = await created(await client.post("/api/v1/executors", hook))
    public = await created(await client.post("/api/v1/executors", hook | {"name": "public"}))
    tls = {"client": "${secret.PEM}"}
    await own.put("/secrets/PEM", {"value": "x"})
    await own.patch(f"/jobs/{private['id']}", {"action": {"tls": tls}})
    await own.patch(f"/jobs/{public['id']}", {"action": {"tls": {"ca": "${secret.PEM}"}}})
    job = {"spec": "@every 1m", "executorId": private["id"]}
    job_id = await created(await client.post("/api/v1/jobs", [job]))

    await client.put(f"/api/v1/executors/{private['id']}", {"webhookUrl": "https://a.example/2"})
    await client.put(f"/api/v1/jobs/{job_id}", job)
    kept = (await own.get(f"/jobs/{job_id}")).data["action"]
    await client.put(f"/api/v1/jobs/{job_id}", {"executorId": public["id"]})
    moved = (await own.get(f"/jobs/{job_id}")).data["action"]

    assert kept["url"] == "https://a.example/2"
    assert kept["tls"] == tls
    assert moved["tls"] == {"ca": "${secret.PEM}"}


@pytest.mark.parametrize("removal", [{"tls": None}, {"tls": {"client": None}}, {"template": False}])
async def test_what_an_executor_loses_leaves_its_jobs(memory_world, client, removal):
    own = memory_world.local
    hook = HOOK | {"webhookUrl": "https://a.example/", "webhookMethod": "GET"}
    executor_id = (await created(await client.post("/executors", hook)))["id"]
    tls = {"ca": "${secret.PEM}", "client": "${secret.PEM}"}
    await own.put("/secrets/PEM", {"value": "x"})
    await own.patch(f"/jobs/{executor_id}", {"action": {"tls": tls, "template": True}})
    job = {"spec": "@every 1m", "executorId": executor_id}
    job_id = await created(await client.post("/jobs", [job]))

    executor = (await own.patch(f"/jobs/{executor_id}", {"action": removal})).data
    await client.put(f"/executors/{executor_id}", hook)

    assert (await own.get(f"/jobs/{job_id}")).data["action"] == executor["action"]


async def test_a_job_keeps_what_its_executor_never_had(memory_world, client):
    own = memory_world.local
    hook = HOOK | {"webhookUrl": "https://a.example/", "webhookMethod": "GET"}
    executor_id = (await created(await client.post("/executors", hook)))["id"]
    job = {"spec": "@every 1m", "executorId": executor_id}
    job_id = await created(await client.post("/jobs", [job]))
    await own.put("/secrets/PEM", {"value": "x"})
    settings = {"tls": {"client": "${secret.PEM}"}, "template": True}
    action = (await own.patch(f"/jobs/{job_id}", {"action": settings})).data["action"]

    await client.put(f"/executors/{executor_id}", {"webhookMethod": "DELETE"})

    assert (await own.get(f"/jobs/{job_id}")).data["action"] == action | {"method": "DELETE"}
