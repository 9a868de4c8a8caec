"""The jobs of a Django project with a running node: one SQLite database, one node for all tests."""

import asyncio
import json
import os
import socket
import subprocess
import sys
from io import StringIO

import pytest
from django.core.management import CommandError, call_command
from django.test import override_settings

from everbell.domain.errors import RefusedError
from everbell.domain.secrets.secrets import unseal
from support.processes.nodes import until
from support.shop import shop_in

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    """Prepare the database and start a runner."""
    from everbell.django.client import connect, runners

    with shop_in(tmp_path_factory.mktemp("shop")) as directory:
        out = StringIO()
        call_command("migrate", stdout=out, verbosity=1)
        assert "Scheduled jobs created: refund, report, send_orders" in out.getvalue()
        command = [sys.executable, "-m", "support.shop.manage", "scheduled_jobs_runner"]
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
            systemd.bind(str(directory / "notify"))
            systemd.settimeout(60)
            env = {**os.environ, "NOTIFY_SOCKET": str(directory / "notify"), "SHOP_DEBUG": "yes"}
            with subprocess.Popen(command, env=env) as runner:
                try:
                    assert systemd.recv(100) == b"READY=1"
                    with connect() as client:
                        assert [one.pid for one in runners(client)] == [runner.pid]
                    yield directory
                    runner.terminate()
                    assert runner.wait(20) == 0
                finally:
                    runner.kill()


def manage(*words):
    """Return what ``manage.py scheduled_jobs`` prints, and its warnings."""
    out, err = StringIO(), StringIO()
    call_command("scheduled_jobs", *words, stdout=out, stderr=err)
    return out.getvalue() + err.getvalue()


def run(name):
    """Run a job; return the ended run and its output."""
    from everbell.django.client import connect

    with connect("anna") as client:
        ended = client.runs.wait(client.jobs.run(name), timeout=60)
        return ended, client.runs.output(ended).decode()


def test_a_command_runs_in_its_own_process_and_starts_the_next_job(shop):
    from everbell.django.client import connect

    ended, output = run("send_orders")
    assert ended.state == "succeeded"
    assert output == "sent 3 orders\n"
    assert "sent 3 orders" in mail(shop, "send_orders succeeded"), "default_notify_on_success"
    with connect() as client:
        where = {"job": "report", "trigger": "chain"}
        found = until(lambda: [one for one in client.runs.list(**where) if one.ended], 10, "report")
    assert found[0].state == "skipped", "there are no users"
    assert found[0].reason == "nothing_to_do", "there are no users"


def test_an_internal_command_runs_in_the_runner_if_it_has_something_to_do():
    from django.contrib.auth.models import User

    assert run("report")[0].reason == "nothing_to_do"
    user = User.objects.create(username="anna")
    try:
        ended, output = run("report")
    finally:
        user.delete()
    assert ended.state == "succeeded"
    assert output == "1 users\n"


def test_sys_exit_fails_the_run_and_mails_its_output(shop):
    ended, output = run("refund")
    assert ended.state == "failed"
    assert ended.code == 3
    assert output == "no provider\n"
    text = mail(shop, "refund failed")
    assert "To: ops@example.com" in text
    assert "no provider" in text
    assert "  manage.py everbell why refund\n" in text


def test_the_mail_about_a_task_offers_to_repeat_its_run(shop):
    from everbell.django.client import connect
    from support.shop import tasks

    tasks.fail.enqueue("no money")
    text = mail(shop, "support.shop.tasks.fail failed: ValueError: no money").replace("=\n", "")
    assert (
        "manage.py everbell failed retry --include scheduled --job support.shop.tasks.fail" in text
    )
    assert "job run" not in text
    assert text.count("Traceback") == text.count("Content-Type: text/")
    with connect() as client:
        client.jobs.delete("support.shop.tasks.fail")


def test_the_mail_about_a_timeout_says_where_the_limit_is_set(shop):
    from everbell.django.client import connect

    with connect() as client:
        client.jobs.change("clear-sessions", {"timeout": 0.01})
        run("clear-sessions")
        client.jobs.change("clear-sessions", {"timeout": 120})

    text = mail(shop, "clear-sessions failed").replace("=\n", "")
    assert 'raise "timeout" in SCHEDULED_JOBS, in seconds' in text


def mail(shop, subject):
    """Return the mail with a subject."""

    def find():
        texts = [one.read_text() for one in (shop / "mails").glob("*")]
        return next((text for text in texts if f"\nSubject: {subject}\n" in text), None)

    return until(find, 10, subject)


def test_functions_run_in_a_thread_or_in_a_process():
    ended, output = run("count_users")
    assert ended.state == "succeeded"
    assert output == "counting\n0"
    assert run("count-users-outside")[1] == "10"
    assert run("count_async")[1] == "0"


def test_an_override_survives_a_new_registration():
    from everbell.django.client import connect

    assert "interval 05:30" in manage("override", "send_orders", "05:30")
    with connect() as client:
        client.jobs.change("send_orders", {"tags": []})  # no mail about its output any more
    assert "7 jobs are stored as in the code" in manage("check")
    call_command("migrate", verbosity=0)
    with connect() as client:
        job = client.jobs.get("send_orders")
    assert job.schedule == "interval 00:10:00"
    assert job.override == "interval 05:30"
    assert job.tags == ()
    assert "`interval 00:10:00`" in manage("override", "send_orders", "--clear")
    assert "`times 02:00,14:30:15`" in manage("override", "report", "--times", "02:00,14:30:15")
    manage("override", "report", "--clear")
    with pytest.raises(CommandError, match="25:00"):
        manage("override", "report", "--times", "25:00")
    with pytest.raises(CommandError, match="times of day"):
        manage("override", "report", "--times", "")


def test_changes_in_the_code_are_found_and_stored():
    from everbell.django.registry import ProjectJobs

    jobs = {"clear-sessions": {"command": "clearsessions", "schedule": "@weekly"}}
    with override_settings(SCHEDULED_JOBS=jobs):
        assert asyncio.run(ProjectJobs().compare()).changed == ("clear-sessions",)
        assert asyncio.run(ProjectJobs().register()).changed == ("clear-sessions",)
    with override_settings(SCHEDULED_JOBS={}):
        assert asyncio.run(ProjectJobs().register()).retired == (), "the runner declares it"
    with pytest.raises(SystemExit):
        manage("--check")
    assert asyncio.run(ProjectJobs().register()).changed == ("clear-sessions",)


def test_a_broken_job_stays_and_does_not_keep_others_from_being_retired(tmp_path):
    from everbell.django.registry import ProjectJobs

    without_runner = {"database.url": f"sqlite:///{tmp_path}/jobs.db"}
    with override_settings(EVERBELL=without_runner):
        asyncio.run(ProjectJobs().register())
        for name, retired in {"clear-sessions": (), "other": ("clear-sessions",)}.items():
            with override_settings(SCHEDULED_JOBS={name: {"function": "gone.clear"}}):
                assert asyncio.run(ProjectJobs().register()).retired == retired


def test_schedules_from_run_time_follow_the_transaction():
    from asgiref.sync import async_to_sync
    from django.db import transaction

    from everbell import EverbellError
    from everbell.django import schedules
    from support.shop.schedules import count_outside

    of_users = schedules(count_outside)
    with transaction.atomic():
        of_users.set("gone", "@yearly")
        with pytest.raises(EverbellError, match="61"):
            of_users.set(7, "61 * * * *")
        transaction.set_rollback(True)
    with transaction.atomic():
        of_users.set(7, "@yearly", minimum=7000)
        assert of_users.list() == []
    ended, output = run("count-users-outside:7")
    assert ended.state == "succeeded"
    assert "count-users-outside:7 returned 700" in output, "the hook runs in the child process"
    async_to_sync(of_users.apause)(7)
    assert async_to_sync(of_users.aget)(7).paused
    of_users.remove(7)
    assert of_users.list() == []


def test_secrets_of_jobs_are_encrypted_with_the_projects_secret_key():
    from everbell.django import conf
    from everbell.django.client import connect, services

    def decrypted(**keys):
        async def read():
            secrets = await conf.read_secrets(conf.load())
            async with services() as opened:
                project = await opened.store.get_project("default")
                (secret,) = await opened.store.read_secrets(project.id, ["token"])
            return unseal(secrets.keys_of_values, secret, project.uuid)

        with override_settings(**keys):
            return asyncio.run(read())

    with connect() as client:
        client.secrets.set("token", "s3cret")
    assert decrypted() == "s3cret"
    assert decrypted(SECRET_KEY="new", SECRET_KEY_FALLBACKS=["for-tests-only"]) == "s3cret"
    with pytest.raises(RefusedError, match="another key"):
        decrypted(SECRET_KEY="new")


def test_everything_can_be_held_and_released():
    from everbell.django.client import connect

    assert "all jobs are held" in manage("hold", "--reason", "maintenance")
    said = manage("run", "count_users")
    assert "count_users is queued" in said
    assert "all jobs are held by manage.py (maintenance)" in said
    assert manage("release", "--missed", "skip") == "all jobs released\n"
    with connect() as client:
        client.holds.create("all")  # as `everbell hold all` does
    assert manage("release", "--missed", "skip") == "all jobs released\n"
    with pytest.raises(CommandError, match="not held"):
        manage("release", "--missed", "skip")


def test_names_are_suggested_and_lists_are_json():
    with pytest.raises(CommandError, match="did you mean 'report'"):
        manage("run", "reprot")
    names = {one["name"] for one in json.loads(manage("list", "--json"))}
    assert names == {
        "refund",
        "report",
        "send_orders",
        "count_users",
        "count-users-outside",
        "count_async",
        "clear-sessions",
    }
    assert "count_users" in manage("next", "-n", "3")
    out = StringIO()
    call_command("list_unscheduled_commands", stdout=out)
    assert out.getvalue() == "* support.shop\n   by_hand -- Only people start this\n\n"


def test_code_of_the_project_starts_a_job_when_its_transaction_is_committed():
    from django.db import transaction

    from everbell.django import trigger_immediate_job_run
    from everbell.django.client import connect

    def started():
        with connect() as client:
            return len([*client.runs.list(job="count_users", trigger="manual")])

    before = started()
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        trigger_immediate_job_run("count_users")
        raise ZeroDivisionError
    assert started() == before
    with transaction.atomic():
        trigger_immediate_job_run("count_users")
        assert started() == before
    until(lambda: started() == before + 1, 10, "the runner starts it")


def test_the_whole_command_line_works_on_the_projects_jobs(capfd):
    call_command("everbell", "why", "refund")
    assert "refund" in capfd.readouterr().out


@pytest.mark.system
def test_new_jobs_and_tasks_wait_between_migrate_and_the_restart(monkeypatch):
    """The module's runner has the old code, and this process the new."""
    from everbell.django.client import connect
    from everbell.django.registry import ProjectJobs
    from support.shop import tasks

    async def brand_new():
        return os.getpid()

    brand_new.__module__, brand_new.__qualname__ = tasks.__name__, "brand_new"
    monkeypatch.setattr(tasks, "brand_new", tasks.task(brand_new), raising=False)
    with override_settings(SCHEDULED_JOBS={"new": {"function": f"{tasks.__name__}.brand_new"}}):
        restarted = ProjectJobs()
    asyncio.run(restarted.register())
    of_job, of_task = restarted.jobs["new"].run_now_sync(), tasks.brand_new.enqueue()
    with connect() as client:
        until(lambda: len(client.runs.list(state="queued").first().items) >= 2, 20, "both wait")
    assert run("count_users")[0].state == "succeeded"
    restarted.start_background(delay_s=0)
    try:
        assert of_job.result_sync(60) == os.getpid()
        until(lambda: of_task.refresh() or of_task.is_finished, 20, "the task")
        assert of_task.return_value == os.getpid()
    finally:
        restarted.stop_background()
