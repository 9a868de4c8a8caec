"""What Scheduler0's clients can't show: repeated requests, other tenants, and the examples' shapes.

`client` uses Scheduler0's routes, and `memory_world.local` reads the same records from Everbell's
own API. There, an *executor* is a job whose action other jobs copy. `POST /jobs` returns the id of
a task, which for a single job is the job's id. The clock starts at 2026-02-02 02:40:00 UTC, and a
one-time job whose time has passed is moved to one second from now.

The published client itself: tests/e2e/other_schedulers/test_scheduler0_client.py.
"""

import dataclasses
import json
from typing import NamedTuple

import pytest

from everbell.config.schema import Execution
from support.callers.asgi import AsgiClient
from support.callers.job_values import FULL_OAUTH
from support.databases.expiring import expire_history, succeed_next_slot

HOOK = {"name": "hook", "type": "webhook_url", "webhookUrl": "http://a.example/", "createdBy": "me"}
SECOND = 1_000_000


async def scheduler0_client(world, account="2", **credential):
    client = await world.client(**credential)
    client.headers["x-account-id"] = account  # this header selects Scheduler0's routes
    return client


@pytest.fixture
async def client(memory_world):
    """Return a client of Scheduler0 with all rights."""
    return await scheduler0_client(memory_world, scopes=["admin"], name="app")


async def create(client, path, body, **options):
    response = await client.post(path, body, **options)
    assert response.status in (201, 202), response.text
    return response.data


async def test_the_requests_of_the_node_example_create_an_equivalent_job(memory_world, client):
    sample = {"name": "@sample project", "description": "d", "createdBy": "n"}
    project = await create(client, "/api/v1/projects", sample)
    webhook = {
        "webhookSecret": "secret",
        "webhookHeaders": '{"Content-Type": "application/json", "x-team": "a"}',
        "webhookMethod": "POST",
        "webhookTimeout": 30,
        "webhookRetries": 3,
    }
    executor = await create(client, "/api/v1/executors", HOOK | webhook)
    job = {
        "spec": "@every 1m",
        "executorId": executor["id"],
        "projectId": project["id"],
        "startDate": "2026-02-02T02:41:07.5Z",
        "data": '{"jobId":0}',
        "timezone": "UTC",
        "createdBy": "n",
    }

    job_id = await create(client, "/api/v1/jobs", [job])

    own = (await memory_world.local.get(f"/jobs/{job_id}")).data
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


async def test_jobs_may_have_their_own_address_as_in_older_versions(client):
    job = {
        "spec": "@every 1m",
        "projectId": 1,
        "executionType": "http",
        "data": "{}",
        "timezone": "America/New_York",
        "callbackUrl": "http://localhost:3000/callback",
    }
    await create(client, "/v1/projects", {"name": "sample project"})

    await create(client, "/v1/jobs", [job] * 2)

    first, second = (await client.get("/v1/jobs?projectId=1&limit=10&offset=0")).data["jobs"]
    assert first["timezone"] == "America/New_York"
    assert second["timezone"] == "America/New_York"
    assert first["executorId"] is None


@pytest.mark.parametrize(
    ("start", "runs_at"),
    [
        pytest.param("2026-03-01T00:00:00Z", "2026-03-01T00:00:00Z", id="in the future"),
        pytest.param("2026-02-02T02:39:59Z", "2026-02-02T02:40:01Z", id="a second ago"),
    ],
)
async def test_a_job_without_spec_runs_once_even_if_its_time_has_just_passed(
    client, start, runs_at
):
    executor = await create(client, "/executors", HOOK)
    job = {"executorId": executor["id"], "timezone": "UTC", "startDate": start}

    job_id = await create(client, "/jobs", [job])

    shown = (await client.get(f"/jobs/{job_id}")).data
    assert shown["spec"] == ""
    assert shown["startDate"] == runs_at


async def test_a_job_needs_a_spec_or_a_start_date(client):
    executor = await create(client, "/executors", HOOK)

    refused = await client.post("/jobs", [{"executorId": executor["id"], "timezone": "UTC"}])

    assert refused.json()["message"] == "/0/spec is missing (give `spec`, `startDate` or both)"


async def test_a_repeated_request_creates_its_jobs_once(client):
    executor = await create(client, "/executors", HOOK)
    jobs = [{"executorId": executor["id"], "spec": "@hourly", "timezone": "UTC"}] * 3
    key = {"idempotency-key": "abc"}
    task_id = await create(client, "/jobs", jobs, headers=key)

    assert await create(client, "/jobs", jobs, headers=key) == task_id
    assert (await client.get("/jobs")).data["total"] == 3

    # Without the key, the request is a new task, and the first one keeps its three jobs.
    assert await create(client, "/jobs", jobs) != task_id
    task = (await client.get(f"/async-tasks/{task_id}")).data
    assert len(json.loads(task["output"])) == 3


async def test_a_request_for_a_one_time_job_may_be_repeated_after_its_time(memory_world, client):
    executor = await create(client, "/executors", HOOK)
    in_two_seconds = {"spec": "", "timezone": "UTC", "startDate": "2026-02-02T02:40:02Z"}
    jobs = [{"executorId": executor["id"], **in_two_seconds}]
    key = {"idempotency-key": "d"}
    task_id = await create(client, "/jobs", jobs, headers=key)

    memory_world.clock.us += 5 * SECOND

    assert await create(client, "/jobs", jobs, headers=key) == task_id


async def create_tagged_job(world, client):
    """Return the ids of an executor with a header, and of its job, which has the tag `mine`."""
    executor = await create(client, "/executors", HOOK | {"webhookHeaders": "x-a: 1"})
    job_id = await create(client, "/jobs", [{"executorId": executor["id"], "spec": "@hourly"}])
    tags = ["mine", f"scheduler0-executor={executor['id']}"]
    await world.local.patch(f"/jobs/{job_id}", {"tags": tags})
    return executor["id"], job_id


async def test_a_change_of_an_executor_replaces_the_headers_of_its_jobs(memory_world, client):
    executor_id, job_id = await create_tagged_job(memory_world, client)
    change = {"name": "hook", "webhookMethod": "GET", "webhookHeaders": {"x-b": "2"}}

    assert (await client.put(f"/executors/{executor_id}", change)).status == 200

    job = (await memory_world.local.get(f"/jobs/{job_id}")).data
    action = job["action"]
    assert "mine" in job["tags"]
    assert action["headers"] == {"x-b": "2"}
    assert action["method"] == "GET"
    assert action["url"] == "http://a.example/"
    assert action["batch"] is False


async def test_a_job_that_moves_to_another_executor_keeps_its_own_tags(memory_world, client):
    _, job_id = await create_tagged_job(memory_world, client)
    other = await create(client, "/executors", HOOK | {"name": "other"})

    moved = await client.put(f"/jobs/{job_id}", {"executorId": other["id"], "data": ""})

    assert moved.data["executorId"] == other["id"]
    assert moved.data["data"] == ""
    own = (await memory_world.local.get(f"/jobs/{job_id}")).data
    assert own["tags"] == ["mine", f"scheduler0-executor={other['id']}"]


class Tenant(NamedTuple):
    client: AsgiClient
    project_id: int
    executor_id: int
    job_id: str


async def add_tenant(world, name):
    """Create a project with its own key, one executor and one job."""
    project_id = (await world.local.post("/projects", {"name": name})).data["id"]
    client = await scheduler0_client(world, "7", project=project_id, scopes=["read", "write"])
    executor_id = (await create(client, "/executors", HOOK))["id"]
    job = {"executorId": executor_id, "spec": "@hourly", "projectId": project_id}
    return Tenant(client, project_id, executor_id, await create(client, "/jobs", [job]))


async def test_a_tenant_sees_and_uses_only_its_own_records(memory_world, client):
    other = await add_tenant(memory_world, "one")
    tenant = (await add_tenant(memory_world, "two")).client

    # Its lists have only its own records.
    assert (await tenant.get("/jobs")).data["total"] == 1
    assert (await tenant.get("/executors")).data["total"] == 1

    # It can't read or delete those of the other tenant.
    for path in (
        f"/jobs/{other.job_id}",
        f"/executors/{other.executor_id}",
        f"/projects/{other.project_id}",
    ):
        assert (await tenant.get(path)).status == 404, path
        assert (await tenant.delete(path)).status == 404, path
    assert (await tenant.get(f"/async-tasks/{other.job_id}")).status == 404
    assert (await tenant.get(f"/executions?jobId={other.job_id}")).status == 404
    assert (await tenant.get(f"/jobs?projectId={other.project_id}")).status == 404

    # It can't use the other's executor, so an administrator still sees one job of each tenant.
    refused = await tenant.post("/jobs", [{"executorId": other.executor_id, "spec": "@hourly"}])
    assert refused.json()["message"].startswith(f"no executor '{other.executor_id}'")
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


@pytest.mark.parametrize(
    "start", ["2026-02-02T03:00:00Z", "2026-02-02T02:00:00Z"], ids=["future", "past"]
)
async def test_a_one_time_job_that_is_sent_back_keeps_its_time(memory_world, client, start):
    as_created = {"callbackUrl": "http://a.example/", "startDate": start}
    path = "/jobs/" + await create(client, "/jobs", as_created)
    as_shown = (await client.get(path)).data
    memory_world.clock.us += 3600 * SECOND  # it is 03:40:00, so the job's time has passed

    for sent in (as_shown, as_created):
        changed = (await client.put(path, sent | {"data": "new"})).data
        assert changed["data"] == "new"
        assert changed["startDate"] == as_shown["startDate"]

    # Only a different time, here a second ago, schedules the job again.
    rescheduled = (await client.put(path, {"startDate": "2026-02-02T03:39:59Z"})).data
    assert rescheduled["startDate"] == "2026-02-02T03:40:01Z"


async def test_a_reactivated_one_time_job_stays_finished_after_its_run_has_expired(
    memory_world, client
):
    job = {"callbackUrl": "http://a.example/", "startDate": "2026-02-02T03:00:00Z"}
    job_id = await create(client, "/jobs", job)
    slot_us = await succeed_next_slot(memory_world, int(job_id), following_slot_us=None)
    await client.put(f"/jobs/{job_id}", {"status": "inactive"})
    await expire_history(memory_world, slot_us + 40 * 86_400 * SECOND)
    assert (await memory_world.local.get("/runs")).data == []

    reactivated = await client.put(f"/jobs/{job_id}", job | {"status": "active"})

    assert reactivated.data["status"] == "active"
    assert (await memory_world.local.get(f"/jobs/{job_id}")).data["next_run"] is None


@pytest.mark.parametrize("first_url", [{"callbackUrl": "http://a.example/"}, {}])
async def test_a_job_gets_a_new_callback_url(memory_world, client, first_url):
    path = "/jobs/" + await create(client, "/jobs", {"spec": "@hourly", **first_url})

    await client.put(path, {"callbackUrl": "http://b.example/"})

    job = (await memory_world.local.get(path)).data
    assert job["action"].get("url") == "http://b.example/"
    assert job["action"]["format"] == "scheduler0"
    assert job["enabled"]
    assert job["tags"] == []


async def test_a_job_that_is_sent_back_keeps_the_retries_of_the_server(memory_world):
    world = dataclasses.replace(memory_world, execution=Execution(retry_max=2))
    client = await scheduler0_client(world, scopes=["admin"])
    job = {"spec": "@hourly", "callbackUrl": "http://a.example/"}
    path = "/jobs/" + await create(client, "/jobs", job)

    await client.put(path, (await client.get(path)).data)

    assert (await world.local.get(path)).data["retry"]["max"] == 2


@pytest.mark.parametrize(
    "obstacle",
    [{"callbackUrl": "http://a.example/", "status": "inactive"}, {}],
    ids=["inactive", "without an address"],
)
async def test_a_one_time_job_that_could_not_run_yet_runs_late(memory_world, client, obstacle):
    job = {"startDate": "2026-02-02T02:40:00Z"}
    path = "/jobs/" + await create(client, "/jobs", job | obstacle)
    memory_world.clock.us += 60 * SECOND

    await client.put(path, job | {"callbackUrl": "http://a.example/", "status": "active"})

    assert (await memory_world.local.get(path)).data["next_run"] == "2026-02-02T02:41:01Z"


@pytest.mark.parametrize(
    ("executor_fields", "job_fields"),
    [({}, {}), ({}, {"retryMax": 3}), ({"webhookRetries": 3}, {})],
)
async def test_retries_keep_the_delay_of_the_server(memory_world, executor_fields, job_fields):
    world = dataclasses.replace(memory_world, execution=Execution(retry_max=2, retry_delay=7200))
    client = await scheduler0_client(world, scopes=["admin"])
    executor = await create(client, "/executors", HOOK | executor_fields)
    job = {"spec": "@hourly", "executorId": executor["id"], **job_fields}
    path = "/jobs/" + await create(client, "/jobs", job)

    await client.put(path, (await client.get(path)).data)

    assert (await world.local.get(path)).data["retry"]["delay"] == 7200


@pytest.mark.parametrize(
    ("executor_fields", "job_fields", "expected"),
    [({}, {}, 3), ({"webhookRetries": 1}, {}, 3), ({"webhookRetries": 1}, {"retryMax": 5}, 5)],
    ids=["no retries before", "copied retries", "the job's own retries"],
)
async def test_new_retries_of_an_executor_reach_its_jobs(
    memory_world, client, executor_fields, job_fields, expected
):
    executor = await create(client, "/executors", HOOK | executor_fields)
    job = {"spec": "@hourly", "executorId": executor["id"], **job_fields}
    path = "/jobs/" + await create(client, "/jobs", job)

    await client.put(f"/executors/{executor['id']}", {"webhookRetries": 3})

    assert (await memory_world.local.get(path)).data["retry"]["max"] == expected


@pytest.mark.parametrize("creator", ["ann", ""])
async def test_the_audit_log_names_who_made_a_change(memory_world, client, creator):
    people = {"createdBy": creator, "modifiedBy": "bob", "deletedBy": ""}
    executor = await create(client, "/executors", HOOK)

    await client.put(f"/executors/{executor['id']}", {"name": "other", **people})

    [entry] = (await memory_world.local.get("/audit?limit=1")).data
    assert entry["who"] == "app (bob)"


async def test_a_job_has_the_tls_of_its_executor_until_it_leaves(memory_world, client):
    own = memory_world.local
    hook = HOOK | {"webhookUrl": "https://a.example/"}
    private = await create(client, "/api/v1/executors", hook)
    public = await create(client, "/api/v1/executors", hook | {"name": "public"})
    tls = {"client": "${secret.PEM}"}
    await own.put("/secrets/PEM", {"value": "x"})
    await own.patch(f"/jobs/{private['id']}", {"action": {"tls": tls}})
    await own.patch(f"/jobs/{public['id']}", {"action": {"tls": {"ca": "${secret.PEM}"}}})
    job = {"spec": "@every 1m", "executorId": private["id"]}
    job_id = await create(client, "/api/v1/jobs", [job])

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
    executor_id = (await create(client, "/executors", hook))["id"]
    tls = {"ca": "${secret.PEM}", "client": "${secret.PEM}"}
    await own.put("/secrets/PEM", {"value": "x"})
    await own.patch(f"/jobs/{executor_id}", {"action": {"tls": tls, "template": True}})
    job_id = await create(client, "/jobs", [{"spec": "@every 1m", "executorId": executor_id}])

    executor = (await own.patch(f"/jobs/{executor_id}", {"action": removal})).data
    await client.put(f"/executors/{executor_id}", hook)

    assert (await own.get(f"/jobs/{job_id}")).data["action"] == executor["action"]


@pytest.mark.parametrize(
    "edits", [[None], [{"scope": None}], [{"client_id": "next"}], [{"client_id": "next"}, None]]
)
async def test_a_job_follows_the_oauth_of_its_executor(memory_world, client, edits):
    own = memory_world.local
    executor_id = (await create(client, "/executors", HOOK))["id"]
    await own.put("/secrets/CLIENT", {"value": "x"})
    await own.patch(f"/jobs/{executor_id}", {"action": {"oauth": FULL_OAUTH}})
    job_id = await create(client, "/jobs", [{"spec": "@every 1m", "executorId": executor_id}])
    assert (await own.get(f"/jobs/{job_id}")).data["action"]["oauth"] == FULL_OAUTH

    for oauth in edits:
        executor = (await own.patch(f"/jobs/{executor_id}", {"action": {"oauth": oauth}})).data
    await client.put(f"/executors/{executor_id}", HOOK)

    assert (await own.get(f"/jobs/{job_id}")).data["action"] == executor["action"]


async def test_a_job_keeps_what_its_executor_never_had(memory_world, client):
    own = memory_world.local
    hook = HOOK | {"webhookUrl": "https://a.example/", "webhookMethod": "GET"}
    executor_id = (await create(client, "/executors", hook))["id"]
    job_id = await create(client, "/jobs", [{"spec": "@every 1m", "executorId": executor_id}])
    await own.put("/secrets/PEM", {"value": "x"})
    await own.put("/secrets/CLIENT", {"value": "x"})
    settings = {"tls": {"client": "${secret.PEM}"}, "template": True, "oauth": FULL_OAUTH}
    action = (await own.patch(f"/jobs/{job_id}", {"action": settings})).data["action"]

    await client.put(f"/executors/{executor_id}", {"webhookMethod": "DELETE"})

    assert (await own.get(f"/jobs/{job_id}")).data["action"] == action | {"method": "DELETE"}
