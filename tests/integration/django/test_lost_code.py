"""People hear of a job that has lost its code, but not of broken code that no job uses."""

import asyncio
import importlib
import os
import re
import sys
from unittest.mock import patch

import pytest
from django.core.management import call_command
from django.test import Client, modify_settings, override_settings

from everbell.domain.times import US
from everbell.system import SystemClock
from everbell.usecases.alerts.coverage import find_gaps
from everbell.usecases.alerts.health_alerts import report_health
from support.shop import shop_in

ALERT = "scheduled-jobs-email"
OLD_EVENTS = {"failure", "recovered", "parked", "long"}


@pytest.fixture(autouse=True)
def client(tmp_path):
    with shop_in(tmp_path):
        from everbell.django.client import connect

        deploy()
        with connect() as connected:
            yield connected


def deploy():
    """Store the jobs as `migrate` does, and return the warnings."""
    from everbell.django.registry import ProjectJobs

    warnings = []
    asyncio.run(ProjectJobs().register(warnings.append))
    return warnings


def with_services(use_case):
    from everbell.django.client import services
    from everbell.django.registry import project_jobs

    async def call():
        async with services(project_jobs().program()) as opened:
            return await use_case(opened)

    return asyncio.run(call())


def store_earlier_alert(client, events):
    client.jobs.delete(ALERT)
    options = [f"--on={event}" for event in events]
    call_command("everbell", "alert", "create", ALERT, "--to=ops@example.com", *options)


@pytest.mark.parametrize(
    ("stored", "expected"), [(OLD_EVENTS, OLD_EVENTS | {"missed"}), ({"failure"}, {"failure"})]
)
def test_only_an_alert_with_the_old_events_gets_missed(client, stored, expected):
    store_earlier_alert(client, stored)

    deploy()

    assert set(client.jobs.get(ALERT).action.on) == expected


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_missed_stays_removed(client, is_upgraded):
    if is_upgraded:
        store_earlier_alert(client, OLD_EVENTS)
        deploy()

    call_command("everbell", "alert", "edit", ALERT, *(f"--on={event}" for event in OLD_EVENTS))
    deploy()

    assert set(client.jobs.get(ALERT).action.on) == OLD_EVENTS


@pytest.fixture
def an_hour_later(monkeypatch):
    now_us = SystemClock.now_us
    monkeypatch.setattr(SystemClock, "now_us", lambda clock: now_us(clock) + 3600 * US)


@pytest.mark.usefixtures("an_hour_later")
def test_a_stall_queues_a_mail(client):
    with_services(lambda services: report_health(services, 0))

    assert client.runs.list(job=ALERT).first().items


@pytest.mark.usefixtures("an_hour_later")
def test_both_lists_show_a_stall(capsys):
    from django.contrib.auth.models import User

    call_command("migrate", verbosity=0)
    browser = Client()
    browser.force_login(User.objects.create(username="anna", is_staff=True, is_superuser=True))

    call_command("scheduled_jobs", "list")

    assert re.search(r"\ncount_users .* stalled ", capsys.readouterr().out)
    assert "Stalled" in browser.get("/admin/everbell/job/?q=count_users").text
    assert "Stalled" not in browser.get("/admin/everbell/job/?q=refund").text


def test_doctor_accepts_that_no_job_mails_its_output(client):
    client.jobs.change("send_orders", {"tags": []})

    assert with_services(lambda services: find_gaps(services.store, services.settings)) == []


@pytest.fixture
def write_command(tmp_path, monkeypatch):
    """Install an application, and return a function that writes its command `tidy`."""
    commands = tmp_path / "extras/management/commands"
    commands.mkdir(parents=True)
    monkeypatch.syspath_prepend(tmp_path)

    def write(source):
        (commands / "tidy.py").write_text(source)
        sys.modules.pop("extras.management.commands.tidy", None)

    with modify_settings(INSTALLED_APPS={"append": "extras"}):
        yield write
    for name in list(sys.modules):
        if name.partition(".")[0] == "extras":
            del sys.modules[name]


@pytest.mark.parametrize(
    ("declaration", "entries", "count"),
    [("", {}, 0), ("class ScheduledJob: ...", {}, 1), ("", {"nightly": {"command": "tidy"}}, 1)],
)
def test_a_broken_command_is_a_problem_only_if_it_is_scheduled(
    write_command, declaration, entries, count
):
    from everbell.django.registry import ProjectJobs

    write_command(f"import not_installed\n{declaration}")

    with override_settings(SCHEDULED_JOBS=entries):
        project = ProjectJobs()
    asyncio.run(project.compare())

    assert len(project.problems) == count


def test_a_broken_command_with_an_inherited_job_is_reported_and_stays(client, write_command):
    write_command("from support.shop.management.commands.report import Command")
    deploy()

    write_command("import not_installed")

    assert deploy() == ["extras.tidy: ModuleNotFoundError: No module named 'not_installed'"]
    assert client.jobs.get("tidy").enabled


def break_a_module(tmp_path):
    (tmp_path / "extras/tasks.py").write_text("import not_installed")
    importlib.invalidate_caches()


@pytest.mark.usefixtures("write_command")
@pytest.mark.parametrize("entry", [{"command": "check"}, {"function": "os.getpid"}], ids=str)
def test_a_job_that_left_the_settings_stops_despite_a_broken_module(client, tmp_path, entry):
    break_a_module(tmp_path)
    with override_settings(SCHEDULED_JOBS={"removed": entry}):
        deploy()

    deploy()

    assert not client.jobs.get("removed").enabled


@pytest.mark.usefixtures("write_command")
def test_a_job_that_a_broken_module_may_declare_stays(client, tmp_path):
    from everbell.django.declared import DECLARED, Declared
    from everbell.django.registry import ProjectJobs

    # The job was an entry of the settings before it got a decorator.
    with override_settings(SCHEDULED_JOBS={"moved": {"function": "os.getpid"}}):
        deploy()
    decorated = Declared(os.getpid, None, {"name": "moved"})
    with patch("everbell.django.sources.DECLARED", [*DECLARED, decorated]):
        deploy()
    break_a_module(tmp_path)

    deploy()

    [problem] = ProjectJobs().problems
    assert problem.source == "extras.tasks"
    assert "'not_installed'; until this is fixed, a job keeps running" in problem.message
    assert client.jobs.get("moved").enabled
