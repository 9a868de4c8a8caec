"""``SCHEDULED_JOBS_CELERY`` follows the schedule of an application whose broker is in memory.

An entry is a periodic task in Celery's code, and a row is one in django-celery-beat's table. Each
test has an empty database, and starts with one hourly entry, `sums`. `migrate` stores a job for
each entry. `scheduled_jobs check` exits with 1 if `migrate` would change a job, or finds a problem.
"""

import asyncio
import os
import re
import shlex
import subprocess
import sys
from types import SimpleNamespace
from uuid import uuid4

import pytest
from celery import Celery, _state
from django.core.management import call_command
from django.db import connection, connections
from django.test import Client, override_settings

from support.offline.loopback_only import python_path
from support.processes.nodes import until
from support.shop import shop_in

pytestmark = pytest.mark.environment("celery")

HOURLY = {"task": "shop.add", "schedule": 3600}
EACH_MINUTE = {"task": "shop.add", "schedule": 60}
UNSUPPORTED = {**HOURLY, "schedule": 0.5}
INCOMPLETE = "Celery's schedule may be incomplete, and no job is disabled"


def new_process():
    """Return the project's jobs as a new process has them."""
    from everbell.django.registry import project_jobs

    project_jobs.cache_clear()
    return project_jobs()


@pytest.fixture
def celery(tmp_path, monkeypatch):
    monkeypatch.setattr(_state._tls, "current_app", None)
    monkeypatch.setattr(_state, "default_app", None)
    app = Celery("shop", broker="memory://", fixups=[])
    app.conf.update(beat_schedule={"sums": HOURLY}, task_default_queue=uuid4().hex)
    monkeypatch.setitem(sys.modules, "shop_celery", SimpleNamespace(app=app))
    with shop_in(tmp_path), override_settings(SCHEDULED_JOBS_CELERY="shop_celery.app"):
        from everbell.django.registry import project_jobs

        yield app
        project_jobs.cache_clear()


@pytest.fixture
def manage(celery, capsys, monkeypatch):
    """Return a function that runs `manage.py`, checks its exit code, and returns all its output."""

    def run(command, exit_code=0):
        words = shlex.split(command)
        monkeypatch.setattr(sys, "argv", ["manage.py", *words])
        new_process()
        code = 0
        try:
            call_command(*words)
        except SystemExit as end:
            code = end.code
        output = "".join(capsys.readouterr())
        assert code == exit_code, output
        return output

    return run


def job(name):
    from everbell.django.client import connect

    with connect() as client:
        return client.jobs.get(name, project="default")


def run_on_node(name):
    """Start a runner, which stores the jobs. Let it run one job, and stop it."""

    async def run(project):
        async with project.running():
            await asyncio.to_thread(call_command, "everbell", "job", "run", name, "--wait")

    asyncio.run(run(new_process()))


def sent_count(celery):
    with celery.connection() as broker, broker.SimpleQueue(celery.conf.task_default_queue) as queue:
        return queue.qsize()


def add_rows(**enabled_by_name):
    """Create django-celery-beat's tables, with hourly rows that send the task of `sums`."""
    with override_settings(INSTALLED_APPS=["django_celery_beat"]):
        from django_celery_beat import models

        kinds = ("Interval", "Crontab", "Solar", "Clocked")
        schedules = [getattr(models, f"{kind}Schedule") for kind in kinds]
        with connection.schema_editor() as editor:
            for model in (*schedules, models.PeriodicTasks, models.PeriodicTask):
                editor.create_model(model)
        hourly = models.IntervalSchedule.objects.create(every=1, period="hours")
        for name, enabled in enabled_by_name.items():
            models.PeriodicTask.objects.create(
                name=name, task="shop.add", interval=hourly, enabled=enabled
            )


def test_a_deployment_follows_the_code_and_keeps_an_override(celery, manage):
    celery.conf.beat_schedule["removed"] = HOURLY
    manage("migrate")
    manage("scheduled_jobs override sums 05:30")
    before = job("sums")
    celery.conf.beat_schedule = {"sums": EACH_MINUTE}

    assert "would have changed: sums" in manage("scheduled_jobs check", exit_code=1)
    manage("migrate")

    manage("scheduled_jobs check")
    assert not job("removed").enabled
    assert job("sums").schedule == "@every 60s"
    assert before.override
    assert job("sums").override == before.override


def beside_a_runner(work):
    """Call a function while a runner is alive, and return its result."""

    def work_and_close():
        try:
            return work()
        finally:
            connections.close_all()  # each thread has its own

    async def run(project):
        async with project.running():
            return await asyncio.to_thread(work_and_close)

    return asyncio.run(run(new_process()))


def test_changed_entries_wait_for_the_restart_of_a_live_runner(celery, manage):
    celery.conf.beat_schedule["removed"] = HOURLY
    manage("migrate")

    def deploy():
        # The new code changes one entry, adds one, and removes one.
        celery.conf.beat_schedule = {"sums": EACH_MINUTE, "new": HOURLY}

        # Both commands succeed, and name the three entries as pending.
        migrated = manage("migrate")
        checked = manage("scheduled_jobs check")
        assert "follow at the runner's restart: new, removed, sums" in migrated
        assert "pending until the runner's restart: new, removed, sums" in checked

        # The stored jobs are still those of the runner.
        assert "new" not in manage("scheduled_jobs list").split()
        assert job("sums").schedule == "@every 3600s"
        assert job("removed").enabled is True

        # Unlike a pending change, an unsupported entry fails the check.
        celery.conf.beat_schedule["bad"] = UNSUPPORTED
        manage("scheduled_jobs check", exit_code=1)

    beside_a_runner(deploy)

    # The next runner stores all three changes.
    run_on_node("new")
    assert job("sums").schedule == "@every 60s"
    assert job("removed").enabled is False


def test_a_runner_without_celery_leaves_the_entries_to_migrate(celery, manage):
    with override_settings(SCHEDULED_JOBS_CELERY=None):
        manage("migrate")

        def follow_celery():
            with override_settings(SCHEDULED_JOBS_CELERY="shop_celery.app"):
                return manage("migrate")

        assert "created: sums" in beside_a_runner(follow_celery)


def test_migrate_changes_the_mail_alerts_but_only_a_runner_disables_them(manage, caplog):
    with override_settings(SCHEDULED_JOBS_EMAIL="old@shop.example"):
        manage("migrate")

    # `migrate` stores another address.
    with override_settings(SCHEDULED_JOBS_EMAIL="new@shop.example"):
        assert "now go to new@shop.example instead of old@shop.example" in manage("migrate")

    # Without an address, `migrate` leaves the alerts enabled.
    with override_settings(SCHEDULED_JOBS_EMAIL=""):
        manage("migrate")
        assert job("scheduled-jobs-email").enabled

    # A runner without an address disables them.
    with override_settings(SCHEDULED_JOBS_EMAIL=""):
        run_on_node("sums")
    assert not job("scheduled-jobs-email").enabled
    assert "the alerts to new@shop.example are disabled" in caplog.text


def test_an_unsupported_entry_fails_only_the_explicit_check(celery, manage):
    celery.conf.beat_schedule["bad"] = UNSUPPORTED

    assert "'bad': left out" in manage("migrate")
    assert "'bad': left out" in manage("scheduled_jobs check", exit_code=1)

    run_on_node("sums")
    assert sent_count(celery) == 1


def test_an_entry_whose_handler_is_connected_too_late_keeps_its_job(celery, manage):
    manage("migrate")  # finalizes the application, so Celery never calls the handler below
    celery.conf.beat_schedule = {}

    @celery.on_after_finalize.connect
    def add_entries(sender, **_):
        sender.add_periodic_task(3600, sender.signature("shop.add"), name="sums")

    assert INCOMPLETE in manage("migrate")
    assert INCOMPLETE in manage("check")
    assert "restart the node" in manage("scheduled_jobs check", exit_code=1)
    assert job("sums").enabled


@pytest.mark.parametrize(
    "setting",
    [
        pytest.param("shop_celery.typo", id="missing attribute"),
        pytest.param("os.path", id="not a Celery application"),
        pytest.param(7, id="not a string"),
    ],
)
def test_a_wrong_setting_is_reported_and_disables_no_job(celery, manage, setting):
    manage("migrate")
    celery.conf.beat_schedule = {}

    with override_settings(SCHEDULED_JOBS_CELERY=setting):
        assert INCOMPLETE in manage("migrate")
        assert INCOMPLETE in manage("check")
        assert "restart the node" in manage("scheduled_jobs check", exit_code=1)

    assert job("sums").enabled


def advised_commands(warning, start):
    """Return the commands of `manage.py` that a warning quotes, and that begin with `start`."""
    return re.findall(f"`python manage.py ({start} [^`]+)`", warning)


@pytest.mark.environment("django-celery-beat")
@pytest.mark.parametrize("row", ["sums", "Ann's sums"], ids=["name of the entry", "another name"])
def test_the_advice_replaces_an_imported_job_and_keeps_its_runs(celery, manage, monkeypatch, row):
    monkeypatch.setattr(_state, "default_app", celery)  # as Celery does under Django

    # Without the setting, import a row that does the same work as the entry, and run its job.
    add_rows(**{row: True})
    with override_settings(SCHEDULED_JOBS_CELERY=None):
        manage("migrate")
        manage("scheduled_jobs import celery-beat --keep-workers")
        run_on_node(row)
    imported = job(row)

    # With the setting, the entry conflicts with the imported job.
    warning = manage("migrate")
    assert "already does its work" in manage("scheduled_jobs check", exit_code=1)

    # The advice disables the imported job, and renames it if it has the entry's name.
    for command in advised_commands(warning, "everbell job"):
        manage(command)

    # The entry's job then runs, and the check neither fails nor warns of the row.
    run_on_node("sums")
    assert "enabled row" not in manage("scheduled_jobs check")
    assert sent_count(celery) == 2  # one message from each job

    # The imported job is disabled, and still has its run.
    assert not job(imported.id).enabled
    assert "succeeded" in manage(f"everbell run list --job {imported.id}")


@pytest.mark.environment("django-celery-beat")
def test_rows_without_a_job_get_a_warning_until_they_are_imported(celery, manage):
    celery.conf.beat_schedule["sums"] = {**HOURLY, "args": [1]}  # so `extra` isn't a copy of it
    celery.conf.beat_scheduler = "django_celery_beat.schedulers:DatabaseScheduler"
    add_rows(sums=True, extra=True, disabled=False)

    # Only `extra` is enabled and has no entry.
    warning = manage("migrate")
    assert "beat_scheduler" in warning
    assert "1 enabled row of django-celery-beat, such as 'extra';" in warning
    assert "enabled row" in manage("scheduled_jobs check")

    # The advised import gives it a job.
    import_command, *_ = advised_commands(warning, "scheduled_jobs import")
    manage(import_command)
    assert "enabled row" not in manage("scheduled_jobs check")
    assert job("extra").enabled


def test_the_admin_shows_and_switches_the_job_without_reading_celery(manage):
    from django.contrib.auth.models import User

    manage("migrate")
    web_process = new_process()
    admin = Client()
    admin.force_login(User.objects.create_superuser("ann"))
    job_id = job("sums").id

    page = admin.get(f"/admin/everbell/job/{job_id}/change/")
    assert b"Sends the Celery task shop.add" in page.content

    admin.post("/admin/everbell/job/", {"action": "disable", "_selected_action": job_id})
    assert job("sums").enabled is False

    admin.post("/admin/everbell/job/", {"action": "enable", "_selected_action": job_id})
    assert job("sums").enabled is True

    # A process that has read Celery's schedule would know the job.
    assert "sums" not in web_process.jobs


def test_the_kit_sends_the_entries(celery):
    from everbell.testing.kit import freeze

    with freeze(new_process(), "2026-03-01T00:00:01Z") as time:
        assert time.run_now("sums").state == "succeeded"

    assert sent_count(celery) == 1


# --- real processes, in which Celery sets Django up again and runs its checks ---------------------

MANAGE = """
from django.core.management import execute_from_command_line
execute_from_command_line()
"""
SETTINGS = """
from support.shop.settings import *
SCHEDULED_JOBS_CELERY = "beat_app.app"
CELERY_BEAT_SCHEDULE = {"bad": {}}
CELERY_BEAT_SCHEDULER = "shop:Scheduler"
"""
APPLICATION = """
from celery import Celery, signals

app = Celery(broker="memory://")
app.config_from_object("django.conf:settings", namespace="CELERY")

@app.on_after_finalize.connect
def add_entries(sender, **_):
    print("the schedule is read")
    sender.add_periodic_task(1, sender.signature("shop.add"), name="sums")

@signals.after_task_publish.connect
def note(sender, **_):
    open(sender, "w").close()
"""
WORKER = """
from beat_app import app
app.loader.init_worker()
from everbell.django import schedules
schedules("report").set("ann", "0 3 * * *")
"""
WITHOUT_CELERY = """
import django, sys
from django.conf import settings
from django.core.management import call_command
settings.SCHEDULED_JOBS_CELERY = None
django.setup()
call_command("migrate", skip_checks=False)
assert not {"celery", "kombu"} & set(sys.modules)
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    for name, text in {"manage": MANAGE, "own_settings": SETTINGS, "beat_app": APPLICATION}.items():
        (tmp_path / f"{name}.py").write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "own_settings")
    monkeypatch.setenv("PYTHONPATH", python_path(tmp_path))
    monkeypatch.setenv("SHOP_DIR", os.fspath(tmp_path))
    return tmp_path


def python(*words):
    return subprocess.check_output([sys.executable, *words], text=True)


@pytest.mark.system
def test_check_reads_the_schedule_but_a_worker_and_its_schedules_do_not(project):
    python("-c", WITHOUT_CELERY)  # creates the database, and asserts that Celery isn't imported

    assert python("manage.py", "check").count("the schedule is read") == 1
    assert "the schedule is read" not in python("-c", WORKER)


@pytest.mark.system
def test_the_runner_sends_and_logs_what_it_leaves_out(project):
    assert "sums" in python("manage.py", "migrate")

    command = [sys.executable, "manage.py", "scheduled_jobs_runner"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as runner:
        try:
            until((project / "shop.add").exists, 40, "the task is sent")
        finally:
            runner.terminate()
        _, log = runner.communicate()

    assert "'bad': left out" in log
    assert "beat_scheduler" in log
