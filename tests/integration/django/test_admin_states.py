"""The admin and `scheduled_jobs` promise only runs that can start and work."""

import asyncio
import json
import re
from html import unescape
from types import ModuleType

import pytest
from django.core.management import CommandError, call_command
from django.test import override_settings
from msgspec.structs import replace

from support.databases.owing import OWES_EACH, record_slots
from support.shop import shop_in

HOME = "/admin/everbell/job/"
TASK = "support.shop.tasks.note"


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")), pytest.MonkeyPatch.context() as patch:
        from everbell.django import registry, sources
        from everbell.django.cancelling import withdraw
        from everbell.django.declared import Declared
        from support.shop import schedules, tasks

        call_command("migrate", verbosity=0)
        declared = [
            Declared(schedules.remind, None, {"kwargs": {"about": "tea"}}),
            Declared(
                schedules.remind,
                None,
                {"name": "complete", "args": (1,), "kwargs": {"about": "tea"}},
            ),
            Declared(schedules.remind_async, None, {}),
            Declared(schedules.remind_async, None, {"name": "complete-async", "args": (1,)}),
        ]
        patch.setattr(sources, "DECLARED", [*sources.DECLARED, *declared])
        with override_settings(SCHEDULED_JOBS={}):  # removes `clear-sessions` from the code
            asyncio.run(registry.ProjectJobs().register())
        withdraw(tasks.note.enqueue("stores its job").id)
        yield


@pytest.fixture
def client():
    from everbell.django.client import connect

    with connect() as client:
        yield client


def visitor(*permissions):
    from django.contrib.auth.models import Permission, User
    from django.test import Client

    name = "-".join(permissions) or "admin"
    user, _ = User.objects.get_or_create(username=name, is_staff=True, is_superuser=not permissions)
    user.user_permissions.set(Permission.objects.filter(codename__in=permissions))
    browser = Client()
    browser.force_login(user)
    return browser


def text(response):
    return " ".join(unescape(re.sub(r"<[^>]+>", " ", response.text)).split())


def page_of(job):
    return f"{HOME}{job.id}/change/"


def act(action, job):
    fields = {"action": action, "_selected_action": [job.id], "index": 0}
    return text(visitor().post(HOME, fields, follow=True))


def park(job):
    from everbell.django.client import services
    from everbell.django.registry import project_jobs

    async def change():
        async with services(project_jobs().program()) as opened:
            stored = await opened.store.get_job(job.id)
            parked = replace(stored, parked="failed 3 times")
            await opened.store.change_job(parked, stored.version, opened.clock.now_us())

    asyncio.run(change())


def test_a_viewer_sees_the_override(client):
    job = client.jobs.change("report", {"override_times": "02:00"})
    said = text(visitor("view_job").get(page_of(job)))
    assert "Override times: 02:00 Override interval: - " in said


def test_a_disabled_job_says_that_its_tasks_still_run(client, capsys):
    job = client.jobs.get(TASK)
    assert "tasks still run" in act("disable", job)
    assert "tasks still run" in text(visitor("view_job").get(page_of(job)))
    call_command("scheduled_jobs", "disable", TASK)
    assert "tasks still run" in capsys.readouterr().err
    assert "tasks still run" not in act("enable", job) + text(visitor().get(page_of(job)))
    assert "tasks still run" not in act("disable", client.jobs.get("refund"))


@pytest.mark.parametrize("name", ["remind", "remind_async"])
def test_a_function_that_needs_arguments_gets_no_run_and_no_schedule(client, capsys, name):
    admin = visitor()
    job = client.jobs.get(name)
    assert "Run now" not in text(admin.get(page_of(job)))
    assert "needs a value for user" in act("run_now", job)
    assert not client.runs.list(job=job).first().items
    refused = admin.post(page_of(job), {"enabled": "on", "override_interval": "05:00"})
    assert "needs a value for user" in text(refused)
    assert client.jobs.get(name).override is None
    for words in (("run", name), ("override", name, "05:00")):
        call_command("scheduled_jobs", *words)
        assert "needs a value for user" in capsys.readouterr().err
    admin.post(page_of(job), {"enabled": "on", "override_interval": ""})
    assert client.jobs.get(name).override is None, "a stored override can be cleared"


@pytest.mark.parametrize("name", ["complete", "complete-async", "count-users-outside", "report"])
def test_a_function_that_has_its_arguments_can_be_run(client, name):
    assert f"Queued: {name}" in act("run_now", client.jobs.get(name))


def test_a_removed_job_is_not_enabled_by_the_admin(client, capsys):
    admin = visitor()
    job = client.jobs.get("clear-sessions")
    page = admin.get(page_of(job))
    assert 'name="enabled"' not in page.text
    assert "Next:" not in text(page)
    admin.post(page_of(job), {"enabled": "on"})
    assert "no longer in the code" in act("enable", job)
    assert not client.jobs.get(job.id).enabled

    call_command("scheduled_jobs", "enable", job.name)
    assert "no longer in the code" in capsys.readouterr().err
    said = text(admin.get(page_of(job)))
    assert "so it is disabled" not in said
    assert "but it was enabled again" in said
    admin.post(page_of(job), {})
    assert not client.jobs.get(job.id).enabled


def test_a_parked_job_has_no_next_run(client, capsys):
    job = client.jobs.get("send_orders")
    park(job)
    said = text(visitor().get(page_of(job)))
    assert "Next run stopped" in said
    assert "Next:" not in said
    call_command("scheduled_jobs", "list")
    assert re.search(r"^send_orders .* - +- +parked", capsys.readouterr().out, re.MULTILINE)
    call_command("scheduled_jobs", "next", "-n", "100")
    assert "send_orders" not in capsys.readouterr().out
    call_command("scheduled_jobs", "enable", "send_orders")
    assert "next run -" in capsys.readouterr().out
    call_command("everbell", "job", "enable", "send_orders")
    assert capsys.readouterr().out.endswith("enabled\n")


@pytest.mark.parametrize("logger", ["django.tasks", "django_tasks"])
def test_the_summary_of_a_run_is_what_the_task_wrote(logger):
    from everbell.django.job_pages import ShownRun

    djangos = f"2027-01-12 12:00:00,000 INFO {logger}: Task id=1-a path=a.b state=SUCCESSFUL\n"
    assert ShownRun(None, f"{djangos}sent 3 mails\n{djangos}", False).last_line == "sent 3 mails"


def test_the_pages_work_in_another_admin_site(client):
    from django.contrib.admin import AdminSite
    from django.urls import path

    from everbell.django.admin import JobAdmin
    from everbell.django.models import Job

    site = AdminSite(name="own")
    site.register(Job, JobAdmin)
    urls = ModuleType("urls")
    urls.urlpatterns = [path("own/", site.urls)]
    with override_settings(ROOT_URLCONF=urls):
        for page in ("", f"{client.jobs.get(TASK).id}/change/", "runs/"):
            assert visitor().get(f"/own/everbell/job/{page}").status_code == 200


def test_an_argument_of_a_manual_run_must_be_finite(capsys):
    with pytest.raises(SystemExit):
        call_command("everbell", "job", "run", "count_users", "--arg", "minimum=NaN")
    assert "--arg minimum contains a number that is not finite" in capsys.readouterr().err


def test_the_page_has_the_time_that_was_chosen_for_the_job(client):
    from django.utils.timezone import localtime

    job = client.jobs.change("count_users", {"override": "H H(4-23) * * *"})
    at = f"{localtime(job.next_run):%H:%M}"
    said = text(visitor().get(page_of(job)))
    client.jobs.change(job, {"override": None})
    assert re.search(rf"Every day at {at} (Next|Would run): [^·]*{at} ·", said)


def test_only_what_was_held_is_reported_as_released(client):
    for query in ("", f"?job={client.jobs.get('refund').id}"):
        said = text(visitor().post(f"{HOME}release/{query}", {"missed": "once"}, follow=True))
        assert "Released" not in said
        assert "Not released" in said


@pytest.mark.parametrize("action", ["hold", "release"])
def test_a_selection_of_deleted_jobs_does_not_mean_all_jobs(action):
    fields = {"action": action, "_selected_action": [99999], "index": 0}
    assert visitor().post(HOME, fields).url == HOME


def test_an_empty_name_does_not_mean_all_jobs(client):
    with pytest.raises(CommandError, match="empty"):
        call_command("scheduled_jobs", "hold", "")
    assert not list(client.holds.list())


def test_links_have_ids_without_separators(client):
    job = client.jobs.get("refund")
    page = visitor().get(page_of(job))
    page.context_data["original"].pk = 1234
    with override_settings(USE_THOUSAND_SEPARATOR=True):
        assert set(re.findall(r'\?job=([^"]+)', page.rendered_content)) == {"1234"}


def add_owing_job(client, name, *states):
    from everbell.django.client import services

    action = {"kind": "command", "argv": ["true"]}
    job = client.jobs.create({"name": name, "action": action, **OWES_EACH})

    async def record():
        async with services() as opened:
            await record_slots(opened.store, job.id, opened.clock.now_us(), *states)

    asyncio.run(record())
    return job


def states_of_slots(client, job):
    return [work.state for work in client.failed.list(job=job, include=["scheduled"])]


def test_the_retry_action_asks_before_several_runs(client):
    job = add_owing_job(client, "export", "failed", "failed", "missed", "succeeded")
    page = f"{HOME}retry-failed/?job={job.id}"

    question = act("retry_failed", job)

    assert "export: 2 slots, from" in question
    assert "Left out: a hold, an outage" in question
    assert visitor("view_job").post(page).status_code == 403
    assert states_of_slots(client, job) == ["failed"] * 3
    assert "1 left out" in text(visitor().post(page, follow=True))
    assert states_of_slots(client, job) == ["retrying", "retrying", "failed"]
    visitor().post(page, {"include": "never_ran"})
    assert states_of_slots(client, job) == ["retrying"] * 3


def test_the_retry_action_queues_a_single_run_once(client):
    job = add_owing_job(client, "invoice", "failed")

    assert "Queued again: 1 run" in act("retry_failed", job)
    assert "already being retried" in act("retry_failed", job)


def test_a_release_offers_whole_commands(client):
    call_command("scheduled_jobs", "hold")
    with pytest.raises(CommandError) as refusal:
        call_command("scheduled_jobs", "release")
    _, *commands = str(refusal.value).split("manage.py ")
    assert len(commands) == 3

    call_command(*commands[-1].split())

    assert not list(client.holds.list())


def test_the_json_of_next_runs_notes_a_hold(client, capsys):
    action = {"kind": "command", "argv": ["true"]}
    job = client.jobs.create({"name": "tick", "action": action, "schedule": "@every 1s"})
    hold = client.jobs.hold(job)
    capsys.readouterr()

    call_command("scheduled_jobs", "next", "-n", "100", "--json")

    notes = {run["job"]: run["note"] for run in json.loads(capsys.readouterr().out)}
    client.holds.release(hold, "skip")
    assert notes["tick"] == "on hold"
