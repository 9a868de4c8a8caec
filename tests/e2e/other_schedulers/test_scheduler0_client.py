"""Scheduler0's published Python client (PyPI: scheduler0) against a real node."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any
from unittest.mock import ANY

import pytest
import requests
from scheduler0 import Client, NewAPIClientWithAccount
from scheduler0 import types as s0

from support.processes.nodes import NodeProcess, until

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.timeout(120),
    pytest.mark.xdist_group("scheduler0-client"),
]


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    """The client of an administrator, and a node."""
    node = NodeProcess(tmp_path_factory.mktemp("scheduler0") / "node")
    made = json.loads(node.cli("credential", "create", "--scope", "admin", "--json"))["data"]
    node.start()
    url = f"http://127.0.0.1:{node.port}"
    yield NewAPIClientWithAccount(url, "v1", made["api_key"], made["api_secret"], "123")
    node.close()


@pytest.fixture(scope="module")
def project(client: Client) -> int:
    body = s0.ProjectRequestBody(name="@my project", description="first", created_by="me")
    return client.create_project(body)["data"]["id"]


@pytest.fixture
def webhook() -> Iterator[tuple[str, list[list[dict[str, Any]]]]]:
    """The address of a program as in Scheduler0's examples, and the lists of jobs that it gets."""
    received: list[list[dict[str, Any]]] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            received.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(200)
            self.send_header("content-length", "0")
            self.end_headers()

        def log_message(self, *_: object) -> None:
            return

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}/", received
    server.shutdown()
    server.server_close()


def test_projects(client, project):
    change = s0.ProjectUpdateRequestBody(description="second", modified_by="me")
    changed = client.update_project(str(project), change)["data"]
    assert changed["description"] == "second"
    assert client.get_project(str(project))["data"] == changed
    assert s0.Project(id=project, account_id=123, name="@my project", description="second",
                      date_created=changed["dateCreated"])  # fmt: skip
    newest = client.list_projects(order_by="date_created", order_by_direction="desc", limit=1)
    assert newest["data"] == {"total": 2, "projects": [changed]}
    other = s0.ProjectRequestBody(name="other", description="", created_by="me")
    key = str(client.create_project(other)["data"]["id"])
    with pytest.raises(requests.HTTPError, match="a project named 'other' already exists"):
        client.create_project(other)
    client.delete_project(key, s0.ProjectDeleteRequestBody(deleted_by="me"))
    with pytest.raises(requests.HTTPError, match="no project"):
        client.get_project(key)


def test_webhooks_receive_the_due_jobs_of_an_executor(client, project, webhook):
    url, received = webhook
    hook = s0.ExecutorRequestBody(
        name="hook", type="webhook_url", webhook_url="http://127.0.0.1:9/", webhook_method="POST",
        webhook_secret="secret", created_by="me",
    )  # fmt: skip
    executor = client.create_executor(hook)["data"]
    assert executor["webhookSecret"] == "secret"
    key = str(executor["id"])
    assert "webhookSecret" not in client.get_executor(key)["data"]

    def job(**more: Any) -> s0.JobRequestBody:
        given = {"spec": "* * * * * *", "timezone": "UTC", "executor_id": executor["id"], **more}
        return s0.JobRequestBody(project_id=project, created_by="me", **given)

    task = client.create_job(job(data="hello"))["data"]
    done = client.get_async_task(task)["data"]
    assert done["state"] == 2
    [first] = json.loads(done["output"])
    client.batch_create_jobs([job(), job(), job(status="inactive")])
    change = s0.ExecutorUpdateRequestBody(
        name="hook", type="webhook_url", webhook_url=url, modified_by="me"
    )
    assert client.update_executor(key, change)["data"]["webhookUrl"] == url
    together = until(lambda: next((it for it in received if len(it) == 3), None), 10, "3 jobs")
    assert {one["id"]: one["data"] for one in together} == {
        first: "hello",
        first + 1: "",
        first + 2: "",
    }
    assert {one["projectId"] for one in together} == {project}
    # The node stores the results after the webhook has answered.
    for job_id in range(first, first + 3):
        succeeded = partial(client.list_executions, job_id=job_id, state="success")
        until(lambda succeeded=succeeded: succeeded()["data"]["total"], 10, "a stored result")

    found = client.list_jobs(order_by="date_created", order_by_direction="desc", limit=2)["data"]
    assert found["total"] == 4
    assert [one["id"] for one in found["jobs"]] == [first + 3, first + 2]
    pause = s0.JobUpdateRequestBody(spec="@every 1h", status="inactive", modified_by="me")
    changed = client.update_job(str(first), pause)["data"]
    shown = (changed["spec"], changed["status"], changed["data"], changed["executorId"])
    assert shown == ("@every 1h", "inactive", "hello", executor["id"])

    query = {"start_date": "2024-01-01T00:00:00Z", "end_date": "2100-01-01T00:00:00Z"}
    runs = client.list_executions(**query, job_id=first, project_id=0, state="success")["data"]
    assert runs["total"] >= 1
    assert {(one["jobId"], one["state"]) for one in runs["executions"]} == {(first, 1)}
    assert client.list_executions(end_date=query["start_date"], job_id=0)["data"]["total"] == 0
    assert client.get_execution_totals(123)["data"]["success"] >= 3
    hour_ago = datetime.now(UTC) - timedelta(minutes=30)
    by_minute = client.get_date_range_analytics(f"{hour_ago:%Y-%m-%d}", f"{hour_ago:%H:%M:%S}")
    assert sum(point["success"] for point in by_minute["data"]["points"]) >= 3

    with pytest.raises(requests.HTTPError, match="is used by 4 jobs"):
        client.delete_executor(key, s0.ExecutorDeleteRequestBody(deleted_by="me"))
    for one in client.list_jobs(str(project))["data"]["jobs"]:
        client.delete_job(str(one["id"]), s0.JobDeleteRequestBody(deleted_by="me"))
    client.delete_executor(key, s0.ExecutorDeleteRequestBody(deleted_by="me"))
    assert client.list_executors()["data"] == {"total": 0, "executors": []}
    with pytest.raises(requests.HTTPError, match="no job"):
        client.get_job(str(first))


def test_credentials(client):
    body = s0.CredentialCreateRequestBody(created_by="me", scopes=["read", "execute"])
    made = client.create_credential(body)["data"]
    key, secret = str(made["id"]), made["plaintextSecret"]
    other = NewAPIClientWithAccount(client.base_url, "v1", made["apiKey"], secret, "123")
    assert other.list_projects()["success"]
    with pytest.raises(requests.HTTPError, match="lacks the scope 'write'"):
        other.create_project(s0.ProjectRequestBody(name="p", description="", created_by="me"))
    shown = client.get_credential(key)["data"]
    assert shown["scopes"] == ["read", "execute"]
    assert shown["archived"] is False
    assert "plaintextSecret" not in shown
    client.archive_credential(key, s0.CredentialArchiveRequestBody(archived_by="me"))
    with pytest.raises(requests.HTTPError, match="was revoked"):
        other.list_projects()
    # Older programs send no scopes, and read another field.
    assert client._post("/credentials", {"createdBy": "me", "archived": False})["data"]["apiSecret"]


def test_health_and_what_is_not_supported(client):
    assert client.healthcheck()["data"]["raftStats"]["state"] == "Leader"
    with pytest.raises(requests.HTTPError, match="Everbell has no accounts"):
        client.get_account("123")
    local = s0.ExecutorRequestBody(name="local", type="local", created_by="me")
    with pytest.raises(requests.HTTPError, match="'local' is not supported"):
        client.create_executor(local)


def test_a_job_without_an_executor_waits_for_one(client, project, webhook):
    url, received = webhook
    given = {"project_id": project, "timezone": "UTC", "spec": "* * * * * *", "created_by": "me"}
    jobs = [s0.JobRequestBody(**given, data="due", retry_max=2) for _ in range(2)]
    task = client.batch_create_jobs(jobs)["data"]
    first, second = map(str, json.loads(client.get_async_task(task)["data"]["output"]))

    def change(key: str, **fields: Any) -> tuple[Any, ...]:
        job = client.update_job(key, s0.JobUpdateRequestBody(modified_by="me", **fields))["data"]
        listed = {str(it["id"]): it for it in client.list_jobs(str(project))["data"]["jobs"]}
        # The job may run between the two answers.
        assert listed[key] == job | {"lastExecutionDate": ANY}
        return job["executorId"], job["status"], job["retryMax"]

    assert change(first, data="now") == (None, "active", 2)
    assert change(second, status="inactive") == (None, "inactive", 2)
    hook = s0.ExecutorRequestBody(name="late", type="webhook_url", webhook_url=url, created_by="me")
    executor = client.create_executor(hook)["data"]["id"]
    assert change(second, executor_id=executor) == (executor, "inactive", 2)
    assert client.list_executions(job_id=int(first))["data"]["total"] == 0
    assert change(first, executor_id=executor) == (executor, "active", 2)
    assert [one["data"] for one in until(lambda: received, 10, "a call")[0]] == ["now"]
    for key in (first, second):
        client.delete_job(key, s0.JobDeleteRequestBody(deleted_by="me"))
    client.delete_executor(str(executor), s0.ExecutorDeleteRequestBody(deleted_by="me"))
