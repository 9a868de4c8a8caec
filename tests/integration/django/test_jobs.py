"""The jobs of a Django project with a running node: one SQLite database, one node for all tests.

The project is `support.shop`. Its runner is a real process, and its mails are files. It has 7 jobs:

- `send_orders`, a command, is due every 10 minutes, mails its output, and then starts `report`.
- `report`, a command that runs inside the runner, has something to do only if there are users.
- `refund`, a command, prints "no provider" and exits with 3.
- `clear-sessions` is declared in the setting `SCHEDULED_JOBS`, for each day at 03:00.
- `count_users`, `count_async` and `count-users-outside` are functions that return the number of
  users, which is 0. The last one runs in its own process, and adds its argument `minimum` of 10.
"""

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

from everbell.django import conf
from everbell.django.client import connect, runners, services
from everbell.django.registry import ProjectJobs
from everbell.domain.errors import RefusedError
from everbell.domain.secrets.secrets import unseal
from support.processes.nodes import until
from support.shop import shop_in
from support.shop.edits import change_as_person

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    """Prepare the database and start a runner."""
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
    with connect("anna") as client:
        ended = client.runs.wait(client.jobs.run(name), timeout=60)
        return ended, client.runs.output(ended).decode()


def mail(shop, subject):
    """Wait for the mail with a subject, and return it."""

    def find():
        texts = [one.read_text() for one in (shop / "mails").glob("*")]
        return next((text for text in texts if f"\nSubject: {subject}\n" in text), None)

    return until(find, 10, subject)


def unwrapped(mail_text):
    """Join the long lines that quoted-printable has broken."""
    return mail_text.replace("=\n", "")


# --- runs and their mails -------------------------------------------------------------------------


def test_a_command_runs_in_its_own_process_and_starts_the_next_job(shop):
    ended, output = run("send_orders")

    assert ended.state == "succeeded"
    assert output == "sent 3 orders\n"
    assert "sent 3 orders" in mail(shop, "send_orders succeeded")

    # `report` starts next, and finds no users.
    with connect() as client:
        chained = {"job": "report", "trigger": "chain"}
        report, *_ = until(
            lambda: [one for one in client.runs.list(**chained) if one.ended], 10, "report"
        )
    assert report.state == "skipped"
    assert report.reason == "nothing_to_do"


def test_an_internal_command_runs_in_the_runner_if_it_has_something_to_do():
    from django.contrib.auth.models import User

    without_users, _ = run("report")
    user = User.objects.create(username="anna")
    try:
        with_a_user, output = run("report")
    finally:
        user.delete()

    assert without_users.reason == "nothing_to_do"
    assert with_a_user.state == "succeeded"
    assert output == "1 users\n"


def test_sys_exit_fails_the_run_and_mails_its_output(shop):
    ended, output = run("refund")
    text = mail(shop, "refund failed")

    assert ended.state == "failed"
    assert ended.code == 3
    assert output == "no provider\n"
    assert "To: ops@example.com" in text
    assert "no provider" in text
    assert "  manage.py everbell why refund\n" in text


def test_the_mail_about_a_task_offers_to_repeat_its_run(shop):
    from support.shop import tasks

    tasks.fail.enqueue("no money")
    text = unwrapped(mail(shop, "support.shop.tasks.fail failed: ValueError: no money"))

    retry = "manage.py everbell failed retry --job support.shop.tasks.fail"
    assert retry in text
    assert "job run" not in text
    assert text.count("Traceback") == text.count("Content-Type: text/")  # one in each text part
    with connect() as client:
        client.jobs.delete("support.shop.tasks.fail")


def test_the_mail_about_a_timeout_says_where_the_limit_is_set(shop):
    change_as_person("clear-sessions", timeout=0.01)
    run("clear-sessions")
    change_as_person("clear-sessions", timeout=None)

    text = unwrapped(mail(shop, "clear-sessions failed"))
    assert 'raise "timeout" in SCHEDULED_JOBS, in seconds' in text


@pytest.mark.parametrize(
    ("name", "printed_and_returned"),
    [
        pytest.param("count_users", "counting\n0", id="in a thread"),
        pytest.param("count-users-outside", "10", id="in a process"),
        pytest.param("count_async", "0", id="as a coroutine"),
    ],
)
def test_the_output_of_a_function_ends_with_its_result(name, printed_and_returned):
    ended, output = run(name)

    assert ended.state == "succeeded"
    assert output == printed_and_returned


# --- overrides and deployments --------------------------------------------------------------------


def test_the_changes_of_an_operator_survive_migrate():
    # Override the schedule, and turn off the mail with the output.
    assert "interval 05:30" in manage("override", "send_orders", "05:30")
    with connect() as client:
        client.jobs.change("send_orders", {"tags": []})

    # Neither counts as a difference from the code, and `migrate` keeps both.
    assert "7 jobs are stored as in the code" in manage("check")
    call_command("migrate", verbosity=0)
    with connect() as client:
        job = client.jobs.get("send_orders")
    assert job.schedule == "interval 00:10:00"
    assert job.override == "interval 05:30"
    assert job.tags == ()

    # Without the override, the schedule of the code applies again.
    assert "`interval 00:10:00`" in manage("override", "send_orders", "--clear")


def test_an_override_can_be_times_of_day():
    said = manage("override", "report", "--times", "02:00,14:30:15")
    manage("override", "report", "--clear")

    assert "`times 02:00,14:30:15`" in said


@pytest.mark.parametrize(("times", "message"), [("25:00", "25:00"), ("", "times of day")])
def test_an_override_with_invalid_times_is_refused(times, message):
    with pytest.raises(CommandError, match=message):
        manage("override", "report", "--times", times)


def deploy(scheduled_jobs):
    """Store the jobs as `migrate` does, with this `SCHEDULED_JOBS`, and return the report."""
    with override_settings(SCHEDULED_JOBS=scheduled_jobs):
        return asyncio.run(ProjectJobs().register())


def test_changes_in_the_code_are_found_and_stored():
    weekly = {"clear-sessions": {"command": "clearsessions", "schedule": "@weekly"}}

    # New code makes the daily job weekly.
    with override_settings(SCHEDULED_JOBS=weekly):
        found = asyncio.run(ProjectJobs().compare())
        stored = asyncio.run(ProjectJobs().register())
    assert found.changed == ("clear-sessions",)
    assert stored.changed == ("clear-sessions",)

    # The original code then differs from the database, so its check fails.
    with pytest.raises(SystemExit):
        manage("--check")

    # Deploying the original code changes the job back.
    restored = asyncio.run(ProjectJobs().register())
    assert restored.changed == ("clear-sessions",)


def test_a_removed_job_is_not_retired_while_the_runner_declares_it():
    report = deploy({})  # without `clear-sessions`

    assert report.retired == ()


@pytest.fixture
def database_without_runner(tmp_path):
    """Another database with the shop's jobs, where no runner keeps them from being retired."""
    with override_settings(EVERBELL={"database.url": f"sqlite:///{tmp_path}/jobs.db"}):
        asyncio.run(ProjectJobs().register())
        yield


def test_a_job_whose_function_cannot_be_imported_is_not_retired(database_without_runner):
    report = deploy({"clear-sessions": {"function": "gone.clear"}})

    assert report.retired == ()


def test_a_broken_job_does_not_keep_a_removed_one_from_being_retired(database_without_runner):
    report = deploy({"broken": {"function": "gone.clear"}})

    assert report.retired == ("clear-sessions",)


# --- the project's own code -----------------------------------------------------------------------


@pytest.fixture
def user_schedules():
    """The schedules that the project adds to `count-users-outside` at run time, by key."""
    from everbell.django import schedules
    from support.shop.schedules import count_outside

    return schedules(count_outside)


def test_a_schedule_is_checked_at_once_but_not_stored_after_a_rollback(user_schedules):
    from django.db import transaction

    from everbell import EverbellError

    with transaction.atomic():
        user_schedules.set("gone", "@yearly")
        with pytest.raises(EverbellError, match="61"):
            user_schedules.set(7, "61 * * * *")
        transaction.set_rollback(True)

    assert user_schedules.list() == []


def test_a_schedule_becomes_a_job_at_the_commit(user_schedules):
    from asgiref.sync import async_to_sync
    from django.db import transaction

    with transaction.atomic():
        user_schedules.set(7, "@yearly", minimum=7000)
        assert user_schedules.list() == []

    # The job runs with its argument. The shop's hook prints the result, 7000 plus the users.
    ended, output = run("count-users-outside:7")
    assert ended.state == "succeeded"
    assert "count-users-outside:7 returned 700" in output

    # Async code can pause and read the schedule.
    async_to_sync(user_schedules.apause)(7)
    assert async_to_sync(user_schedules.aget)(7).paused

    # Outside a transaction, a removal takes effect at once.
    user_schedules.remove(7)
    assert user_schedules.list() == []


def test_code_of_the_project_starts_a_job_when_its_transaction_is_committed():
    from django.db import transaction

    from everbell.django import trigger_immediate_job_run

    def run_count():
        with connect() as client:
            return len([*client.runs.list(job="count_users", trigger="manual")])

    before = run_count()

    # An exception rolls the request back.
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        trigger_immediate_job_run("count_users")
        raise ZeroDivisionError
    assert run_count() == before

    # Without an exception, the run appears, but only after the commit.
    with transaction.atomic():
        trigger_immediate_job_run("count_users")
        assert run_count() == before
    until(lambda: run_count() == before + 1, 10, "the runner starts it")


def decrypt_token(**django_settings):
    """Return the value of the stored secret `token`, as a process with these settings reads it."""

    async def read():
        secrets = await conf.read_secrets(conf.load())
        async with services() as opened:
            project = await opened.store.get_project("default")
            (secret,) = await opened.store.read_secrets(project.id, ["token"])
        return unseal(secrets.keys_of_values, secret, project.uuid)

    with override_settings(**django_settings):
        return asyncio.run(read())


def test_secrets_of_jobs_are_encrypted_with_the_projects_secret_key():
    shop_key = "for-tests-only"
    with connect() as client:
        client.secrets.set("token", "s3cret")

    assert decrypt_token() == "s3cret"
    assert decrypt_token(SECRET_KEY="new", SECRET_KEY_FALLBACKS=[shop_key]) == "s3cret"
    with pytest.raises(RefusedError, match="another key"):
        decrypt_token(SECRET_KEY="new")


# --- commands -------------------------------------------------------------------------------------


def test_a_run_that_is_requested_during_a_hold_names_the_hold():
    held = manage("hold", "--reason", "maintenance")
    queued = manage("run", "count_users")
    released = manage("release", "--missed", "skip")

    assert "all jobs are held" in held
    assert "count_users is queued" in queued
    assert "all jobs are held by manage.py (maintenance)" in queued
    assert released == "all jobs released\n"


def test_a_global_hold_can_be_released_once():
    with connect() as client:
        client.holds.create("all")  # as `everbell hold all` does

    assert manage("release", "--missed", "skip") == "all jobs released\n"
    with pytest.raises(CommandError, match="not held"):
        manage("release", "--missed", "skip")


def test_a_misspelled_name_gets_a_suggestion():
    with pytest.raises(CommandError, match="did you mean 'report'"):
        manage("run", "reprot")


def test_the_json_list_has_all_jobs():
    names = {job["name"] for job in json.loads(manage("list", "--json"))}

    assert names == {
        "refund",
        "report",
        "send_orders",
        "count_users",
        "count-users-outside",
        "count_async",
        "clear-sessions",
    }


def test_the_next_runs_include_the_job_that_is_due_every_five_minutes():
    assert "count_users" in manage("next", "-n", "3")


def test_commands_without_a_job_are_listed_with_their_help():
    out = StringIO()

    call_command("list_unscheduled_commands", stdout=out)

    assert out.getvalue() == "* support.shop\n   by_hand -- Only people start this\n\n"


def test_the_whole_command_line_works_on_the_projects_jobs(capfd):
    call_command("everbell", "why", "refund")

    assert "refund" in capfd.readouterr().out


@pytest.mark.system
def test_new_jobs_and_tasks_wait_between_migrate_and_the_restart(monkeypatch):
    """The module's runner has the old code, and this process the new."""
    from support.shop import tasks

    async def brand_new():
        return os.getpid()

    # Deploy new code, in which `brand_new` is both a task and the function of the job `new`.
    brand_new.__module__ = tasks.__name__
    brand_new.__qualname__ = "brand_new"
    monkeypatch.setattr(tasks, "brand_new", tasks.task(brand_new), raising=False)
    with override_settings(SCHEDULED_JOBS={"new": {"function": f"{tasks.__name__}.brand_new"}}):
        restarted = ProjectJobs()
    asyncio.run(restarted.register())

    # The old runner leaves both runs queued, and still runs its own jobs.
    of_job = restarted.jobs["new"].run_now_sync()
    of_task = tasks.brand_new.enqueue()
    with connect() as client:
        until(lambda: len(client.runs.list(state="queued").first().items) >= 2, 20, "both wait")
    old_job_run, _ = run("count_users")
    assert old_job_run.state == "succeeded"

    # A node with the new code starts in this process, and runs both.
    restarted.start_background(delay_s=0)
    try:
        assert of_job.result_sync(60) == os.getpid()
        until(lambda: of_task.refresh() or of_task.is_finished, 20, "the task")
        assert of_task.return_value == os.getpid()
    finally:
        restarted.stop_background()
