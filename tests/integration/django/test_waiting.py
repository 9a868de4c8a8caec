"""Requests that are still in the outbox, without a runner."""

import json
import re
from datetime import timedelta

import pytest
from django.core.management import CommandError, call_command
from django.utils import timezone

from support.shop import shop_in

HOME = "/admin/everbell/job/"
NEVER_STORED = "support.shop.tasks.block"


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")):
        call_command("migrate", verbosity=0)
        yield


@pytest.fixture
def tasks():
    from everbell.django.models import RequestedRun
    from support.shop import tasks

    yield tasks
    RequestedRun.objects.all().delete()


@pytest.fixture
def everbell(capsys):
    """Return a function that runs `manage.py everbell`, and returns what it printed."""

    def run(*words, code=0):
        exit_code = 0
        try:
            call_command("everbell", *words)
        except CommandError as error:
            exit_code = error.returncode
        printed = capsys.readouterr()
        assert exit_code == code, printed.err
        return json.loads(printed.out)["data"] if "--json" in words else printed.out + printed.err

    return run


def tomorrow(task):
    return task.using(run_after=timezone.now() + timedelta(days=1))


def visitor(*permissions):
    from django.contrib.auth.models import Permission, User
    from django.test import Client

    user, _ = User.objects.get_or_create(username="-".join(permissions), is_staff=True)
    user.user_permissions.set(Permission.objects.filter(codename__in=permissions))
    client = Client()
    client.force_login(user)
    return client


def test_reports_count_tasks_whose_job_is_not_stored(tasks, everbell, capsys):
    tasks.block.enqueue()
    tasks.block.enqueue()
    tomorrow(tasks.block).enqueue()
    summary = r"2 waiting, the oldest for [^;]+; 1 for later"
    assert re.search(f"outbox +3\n  {NEVER_STORED}  {summary}", everbell("status"))
    assert re.search(summary, everbell("why", NEVER_STORED))
    (backlog,) = everbell("status", "--json")["outbox"]
    assert backlog["job"] == NEVER_STORED
    assert backlog["due"] == 2
    assert backlog["future"] == 1
    assert everbell("why", NEVER_STORED, "--json")["outbox"]["due"] == 2
    assert "no job" in everbell("why", "unknown", code=5)
    call_command("scheduled_jobs", "list")
    assert re.search(f"{NEVER_STORED} .*{summary}", capsys.readouterr().out)
    call_command("scheduled_jobs", "list", "--json")
    listed = {job["name"]: job["outbox"] for job in json.loads(capsys.readouterr().out)}
    assert listed[NEVER_STORED]["due"] == 2
    assert listed["report"] is None
    assert re.search(summary, visitor("view_job").get(HOME).text)


@pytest.mark.usefixtures("tasks")
def test_why_adds_the_requests_of_a_stored_job(everbell):
    from everbell.django import trigger_immediate_job_run

    trigger_immediate_job_run("report", timedelta(days=1))
    assert "in the outbox: 1 for later" in everbell("why", "report")
    assert everbell("why", "report", "--json")["outbox"]["future"] == 1


def test_a_task_that_the_runner_has_postponed_still_counts_as_waiting(tasks):
    from django.db import connection
    from django.db.models import F
    from django.test.utils import CaptureQueriesContext

    from everbell.django import waiting
    from everbell.django.models import RequestedRun

    tasks.block.enqueue()
    before = waiting.backlogs()
    RequestedRun.objects.update(due_us=F("due_us") + 10**9)
    with CaptureQueriesContext(connection) as queries:
        assert waiting.backlogs() == before
    assert len(queries) == 1


def test_requests_are_listed_as_runs(tasks, everbell):
    first = tasks.block.enqueue()
    second = tasks.block.enqueue()
    later = tomorrow(tasks.block).enqueue("<b>")

    def listed(*options):
        return [run["id"] for run in everbell("run", "list", "--json", *options)]

    assert listed("--state", "queued") == [second.id, first.id]
    assert listed("--job", NEVER_STORED, "--limit", "1") == [second.id]
    assert listed("--future") == [later.id]
    assert listed("--state", "failed") == []
    assert listed("--job", "report") == []
    assert listed("--state", "queued", "--until", "1h") == []
    assert "1 future run; add --future" in everbell("run", "list")
    assert re.search(r"STATE +queued.*<b>", everbell("run", "get", later.id), re.DOTALL)
    assert "NEEDS" not in everbell("run", "get", later.id)
    assert "has not started" in everbell("run", "logs", later.id, code=6)


@pytest.mark.parametrize("delay", [timedelta(), timedelta(days=1)])
def test_a_cancelled_task_has_failed_with_cancelled_error(tasks, everbell, delay):
    result = tasks.add.using(run_after=timezone.now() + delay).enqueue(1)
    assert everbell("run", "cancel", result.id).endswith(" cancelled\n")
    result.refresh()
    assert result.status == "FAILED"
    assert result.attempts == 0
    assert result.errors[0].exception_class.__name__ == "CancelledError"
    assert everbell("run", "get", result.id, "--json")["state"] == "cancelled"
    assert "cancelled" in everbell("run", "cancel", result.id)
    status = everbell("status", "--json")
    assert status["outbox"] == []
    assert status["waiting"] == []
    assert status["future_runs"] == 0
    assert everbell("failed", "list", "--json") == []


def test_a_cancelled_future_task_does_not_hide_the_latest_runs(tasks, everbell):
    result = tomorrow(tasks.leave).enqueue()
    everbell("run", "cancel", result.id)
    assert everbell("run", "list", "--job", "support.shop.tasks.leave", "--json") == []


def test_requests_without_a_job_or_backend_can_be_cancelled(tasks, everbell):
    from everbell.django.models import RequestedRun
    from everbell.django.triggers import request_run

    call = RequestedRun.objects.get(id=tasks.fail.using(backend="apart").enqueue("").id).input
    RequestedRun.objects.all().delete()
    of_old_backend = request_run("fail (old)", timezone.now(), call.replace("apart", "old"))
    for request_id in (of_old_backend, request_run("reprot", timezone.now())):
        assert "cancelled" in everbell("run", "cancel", request_id)
    assert not RequestedRun.objects.exists()
    assert "no run" in everbell("run", "cancel", f"{10**15}-{'a' * 16}", code=5)


def test_the_admin_shows_arguments_and_cancels_with_the_permission_to_run(tasks, everbell):
    from everbell.django.client import connect

    viewer = visitor("view_job", "change_job")
    operator = visitor("view_job", "run_job")
    result = tasks.note.enqueue("<script>" + "x" * 5000)
    waiting_page = f"{HOME}waiting/?name=support.shop.tasks.note"
    cancel = f"{HOME}runs/{result.id}/cancel/"
    assert waiting_page in viewer.get(HOME).text
    assert cancel in operator.get(waiting_page).text
    assert cancel not in viewer.get(waiting_page).text
    assert viewer.post(cancel).status_code == 403
    assert operator.get(cancel).status_code == 405
    assert visitor("run_job").get(waiting_page).status_code == 403
    assert "Cancelled: " in operator.post(cancel, follow=True).text
    assert everbell("run", "get", result.id, "--json")["state"] == "cancelled"

    tasks.note.enqueue(text="still waiting")
    with connect() as client:
        job = client.jobs.get("support.shop.tasks.note")
        address = f"{HOME}{job.id}/change/"
        page = viewer.get(address).text
        assert "&lt;script&gt;xxx" in page
        assert "x" * 1000 not in page
        assert "text=&#x27;still waiting&#x27;" in page
        assert "override_times" not in page
        viewer.post(address, {"notify_on_success": "on", "override_interval": "05:00"})
        saved = client.jobs.get(job.id)
        assert saved.enabled is True
        assert saved.override is None
        assert saved.tags == ("mail-output",)
        client.jobs.change(job, {"override_interval": "05:00"})
        assert "override_times" in viewer.get(address).text


def test_the_id_of_a_slot_is_not_taken_for_a_request(shop):
    from everbell.django.cancelling import run_id_of

    assert run_id_of("27-1798619272625850") == "27-1798619272625850"
