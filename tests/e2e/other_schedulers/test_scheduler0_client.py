"""Scheduler0's published Python client (PyPI: scheduler0) against a real node.

An *executor* is Scheduler0's name for a webhook that jobs share, and an *execution* is a run.
All tests use one node in real time, so each deletes the projects, jobs and executors that it adds.
"""

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any, NamedTuple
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

ACCOUNT = 123
"""The client must send an account, but Everbell has none."""
TASK_FINISHED = 2
EXECUTION_SUCCEEDED = 1
LONG_AGO = "2024-01-01T00:00:00Z"
FAR_AHEAD = "2100-01-01T00:00:00Z"


class Webhook(NamedTuple):
    """An address, and the list of jobs in each call that it has received."""

    url: str
    calls: list[list[dict[str, Any]]]


class JobIds(NamedTuple):
    """Four jobs, in the order of their creation. Only the first has data: "hello"."""

    hello: int
    second: int
    third: int
    inactive: int


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    """The client of an administrator, and a node."""
    node = NodeProcess(tmp_path_factory.mktemp("scheduler0") / "node")
    made = json.loads(node.cli("credential", "create", "--scope", "admin", "--json"))["data"]
    node.start()
    url = f"http://127.0.0.1:{node.port}"
    yield NewAPIClientWithAccount(url, "v1", made["api_key"], made["api_secret"], str(ACCOUNT))
    node.close()


@pytest.fixture(scope="module")
def project(client: Client) -> int:
    """The only project besides `default`."""
    body = s0.ProjectRequestBody(name="@my project", description="first", created_by="me")
    return client.create_project(body)["data"]["id"]


@pytest.fixture
def webhook() -> Iterator[Webhook]:
    """A program that receives jobs, as in Scheduler0's examples."""
    calls: list[list[dict[str, Any]]] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            calls.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(200)
            self.send_header("content-length", "0")
            self.end_headers()

        def log_message(self, *_: object) -> None:
            return

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    Thread(target=server.serve_forever, daemon=True).start()
    yield Webhook(f"http://127.0.0.1:{server.server_port}/", calls)
    server.shutdown()
    server.server_close()


def test_a_changed_project_is_shown_and_listed(client, project):
    change = s0.ProjectUpdateRequestBody(description="second", modified_by="me")

    changed = client.update_project(str(project), change)["data"]

    assert changed["description"] == "second"
    assert "dateCreated" in changed
    assert client.get_project(str(project))["data"] == changed
    newest = client.list_projects(order_by="date_created", order_by_direction="desc", limit=1)
    assert newest["data"] == {"total": 2, "projects": [changed]}


def test_a_project_can_be_created_only_once_and_then_deleted(client):
    body = s0.ProjectRequestBody(name="other", description="", created_by="me")
    project_id = str(client.create_project(body)["data"]["id"])

    with pytest.raises(requests.HTTPError, match="a project named 'other' already exists"):
        client.create_project(body)

    client.delete_project(project_id, s0.ProjectDeleteRequestBody(deleted_by="me"))
    with pytest.raises(requests.HTTPError, match="no project"):
        client.get_project(project_id)


def job_every_second(project, **fields):
    return s0.JobRequestBody(
        project_id=project, spec="* * * * * *", timezone="UTC", created_by="me", **fields
    )


def created_ids(client, response):
    """Scheduler0 answers a creation with a task, whose output has the ids of the jobs."""
    task = client.get_async_task(response["data"])["data"]
    assert task["state"] == TASK_FINISHED
    return json.loads(task["output"])


def delete_all_jobs(client, project):
    for job in client.list_jobs(str(project))["data"]["jobs"]:
        client.delete_job(str(job["id"]), s0.JobDeleteRequestBody(deleted_by="me"))


def delete_executor(client, executor_id):
    client.delete_executor(str(executor_id), s0.ExecutorDeleteRequestBody(deleted_by="me"))


@pytest.fixture
def clean_up(client, project):
    """Delete all jobs and executors after the test."""
    yield
    delete_all_jobs(client, project)
    for executor in client.list_executors()["data"]["executors"]:
        delete_executor(client, executor["id"])


@pytest.fixture
def executor(client, clean_up):
    """The response to the creation of an executor, at whose address nothing listens."""
    body = s0.ExecutorRequestBody(
        name="hook", type="webhook_url", webhook_url="http://127.0.0.1:9/", webhook_method="POST",
        webhook_secret="secret", created_by="me",
    )  # fmt: skip
    return client.create_executor(body)["data"]


@pytest.fixture
def jobs(client, project, webhook, executor):
    """Four jobs of the executor, which gets the address of the webhook only after them."""
    job = partial(job_every_second, project, executor_id=executor["id"])
    [first_id] = created_ids(client, client.create_job(job(data="hello")))
    client.batch_create_jobs([job(), job(), job(status="inactive")])

    change = s0.ExecutorUpdateRequestBody(
        name="hook", type="webhook_url", webhook_url=webhook.url, modified_by="me"
    )
    changed = client.update_executor(str(executor["id"]), change)["data"]
    assert changed["webhookUrl"] == webhook.url
    return JobIds(*range(first_id, first_id + 4))


def wait_until_the_active_jobs_succeed(client, jobs):
    def success_count(job_id):
        return client.list_executions(job_id=job_id, state="success")["data"]["total"]

    for job_id in (jobs.hello, jobs.second, jobs.third):
        until(partial(success_count, job_id), 10, "a stored result")


def pause_and_make_hourly(client, job_id):
    change = s0.JobUpdateRequestBody(spec="@every 1h", status="inactive", modified_by="me")
    return client.update_job(str(job_id), change)["data"]


def test_only_the_creation_of_an_executor_shows_its_secret(client, executor):
    shown_later = client.get_executor(str(executor["id"]))["data"]

    assert executor["webhookSecret"] == "secret"
    assert "webhookSecret" not in shown_later


def test_webhooks_receive_the_due_jobs_of_an_executor(project, webhook, jobs):
    def calls_with_three_jobs():
        return [call for call in webhook.calls if len(call) == 3]

    call, *_ = until(calls_with_three_jobs, 10, "one call with all active jobs")

    data_by_job = {job["id"]: job["data"] for job in call}
    project_ids = {job["projectId"] for job in call}
    assert data_by_job == {jobs.hello: "hello", jobs.second: "", jobs.third: ""}
    assert project_ids == {project}


def test_jobs_can_be_listed_newest_first(client, jobs):
    page = client.list_jobs(order_by="date_created", order_by_direction="desc", limit=2)["data"]

    listed_ids = [job["id"] for job in page["jobs"]]
    assert page["total"] == 4
    assert listed_ids == [jobs.inactive, jobs.third]


def test_a_change_of_a_job_keeps_its_other_fields(client, executor, jobs):
    wait_until_the_active_jobs_succeed(client, jobs)

    changed = pause_and_make_hourly(client, jobs.hello)

    assert changed["spec"] == "@every 1h"
    assert changed["status"] == "inactive"
    assert changed["data"] == "hello"
    assert changed["executorId"] == executor["id"]


def test_executions_are_filtered_by_job_state_and_date(client, jobs):
    wait_until_the_active_jobs_succeed(client, jobs)
    pause_and_make_hourly(client, jobs.hello)

    # An id of 0 means "any".
    successes = client.list_executions(
        start_date=LONG_AGO, end_date=FAR_AHEAD, job_id=jobs.hello, project_id=0, state="success"
    )["data"]
    too_early = client.list_executions(end_date=LONG_AGO, job_id=0)["data"]

    jobs_and_states = {(run["jobId"], run["state"]) for run in successes["executions"]}
    assert successes["total"] >= 1
    assert jobs_and_states == {(jobs.hello, EXECUTION_SUCCEEDED)}
    assert too_early["total"] == 0


def test_the_statistics_count_a_success_of_each_active_job(client, jobs):
    wait_until_the_active_jobs_succeed(client, jobs)
    since = datetime.now(UTC) - timedelta(minutes=30)

    totals = client.get_execution_totals(ACCOUNT)["data"]
    by_minute = client.get_date_range_analytics(f"{since:%Y-%m-%d}", f"{since:%H:%M:%S}")["data"]

    successes_by_minute = [point["success"] for point in by_minute["points"]]
    assert totals["success"] >= 3
    assert sum(successes_by_minute) >= 3


def test_an_executor_can_be_deleted_only_after_its_jobs(client, project, executor, jobs):
    wait_until_the_active_jobs_succeed(client, jobs)
    with pytest.raises(requests.HTTPError, match="is used by 4 jobs"):
        delete_executor(client, executor["id"])

    delete_all_jobs(client, project)
    delete_executor(client, executor["id"])

    assert client.list_executors()["data"] == {"total": 0, "executors": []}
    with pytest.raises(requests.HTTPError, match="no job"):
        client.get_job(str(jobs.hello))


def test_a_job_without_an_executor_waits_for_one(client, project, webhook, clean_up):
    def change(job_id: int, **fields: Any) -> dict[str, Any]:
        """Change a job, check that the list agrees, and return three of the job's fields."""
        body = s0.JobUpdateRequestBody(modified_by="me", **fields)
        job = client.update_job(str(job_id), body)["data"]
        listed = {it["id"]: it for it in client.list_jobs(str(project))["data"]["jobs"]}
        # The job may run between the two responses.
        assert listed[job_id] == job | {"lastExecutionDate": ANY}
        return {"executor": job["executorId"], "status": job["status"], "retries": job["retryMax"]}

    # Jobs without an executor can be changed, and keep their status and their retries.
    bodies = [job_every_second(project, data="due", retry_max=2) for _ in range(2)]
    active, paused = created_ids(client, client.batch_create_jobs(bodies))
    assert change(active, data="now") == {"executor": None, "status": "active", "retries": 2}
    shown = change(paused, status="inactive")
    assert shown == {"executor": None, "status": "inactive", "retries": 2}

    # An executor doesn't activate the paused job.
    body = s0.ExecutorRequestBody(
        name="late", type="webhook_url", webhook_url=webhook.url, created_by="me"
    )
    executor_id = client.create_executor(body)["data"]["id"]
    shown = change(paused, executor_id=executor_id)
    assert shown == {"executor": executor_id, "status": "inactive", "retries": 2}

    # The active job runs only once it has the executor.
    assert client.list_executions(job_id=active)["data"]["total"] == 0
    shown = change(active, executor_id=executor_id)
    assert shown == {"executor": executor_id, "status": "active", "retries": 2}
    first_call, *_ = until(lambda: webhook.calls, 10, "a call")
    sent_data = [job["data"] for job in first_call]
    assert sent_data == ["now"]


@pytest.fixture
def credential(client):
    """The response to the creation of a credential that may not write."""
    body = s0.CredentialCreateRequestBody(created_by="me", scopes=["read", "execute"])
    return client.create_credential(body)["data"]


@pytest.fixture
def reader(client, credential):
    """A client that uses that credential."""
    key, secret = credential["apiKey"], credential["plaintextSecret"]
    return NewAPIClientWithAccount(client.base_url, "v1", key, secret, str(ACCOUNT))


def test_a_credential_allows_only_its_scopes(reader):
    new_project = s0.ProjectRequestBody(name="p", description="", created_by="me")

    assert reader.list_projects()["success"]
    with pytest.raises(requests.HTTPError, match="lacks the scope 'write'"):
        reader.create_project(new_project)


def test_a_credential_is_shown_without_its_secret(client, credential):
    shown = client.get_credential(str(credential["id"]))["data"]

    assert shown["scopes"] == ["read", "execute"]
    assert shown["archived"] is False
    assert "plaintextSecret" not in shown


def test_an_archived_credential_stops_working(client, credential, reader):
    assert reader.list_projects()["success"]
    body = s0.CredentialArchiveRequestBody(archived_by="me")

    client.archive_credential(str(credential["id"]), body)

    with pytest.raises(requests.HTTPError, match="was revoked"):
        reader.list_projects()


def test_an_older_program_sends_no_scopes_and_finds_the_secret_in_another_field(client):
    created = client._post("/credentials", {"createdBy": "me", "archived": False})["data"]

    assert created["apiSecret"]


def test_health_and_what_is_not_supported(client):
    health = client.healthcheck()["data"]
    assert health["raftStats"]["state"] == "Leader"

    with pytest.raises(requests.HTTPError, match="Everbell has no accounts"):
        client.get_account(str(ACCOUNT))

    local = s0.ExecutorRequestBody(name="local", type="local", created_by="me")
    with pytest.raises(requests.HTTPError, match="'local' is not supported"):
        client.create_executor(local)
