"""A form of Django's admin asks the use cases' questions, and acts once on what it showed.

There is no runner. The tests share one database with the jobs of `support.shop`.
"""

import asyncio
import re
import secrets
from datetime import timedelta
from html import unescape

import pytest
from django.core.management import call_command
from django.test import Client, override_settings

from everbell.django.client import connect
from everbell.domain.messages import Do, Message
from everbell.domain.questions import Doubt
from everbell.usecases.jobs import jobs
from support.shop import admin_forms, shop_in

HOME = "/admin/everbell/job/"


@pytest.fixture(autouse=True, scope="module")
def _shop(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")):
        call_command("migrate", verbosity=0)
        yield


@pytest.fixture
def admin():
    from django.contrib.auth.models import User

    user, _ = User.objects.get_or_create(username="admin", is_staff=True, is_superuser=True)
    browser = Client()
    browser.force_login(user)
    return browser


@pytest.fixture
def client():
    with connect() as client:
        yield client
        for hold in list(client.holds.list()):
            client.holds.release(hold, "skip")


def text(page):
    return " ".join(unescape(re.sub(r"<[^>]+>", " ", page.text)).split())


def new_page():
    """Return the field that tells the forms of one page from those of another."""
    return {"csrfmiddlewaretoken": secrets.token_hex(32)}


@pytest.fixture
def disabled(monkeypatch):
    """The names of the jobs that were disabled. For `report`, the use case asks first."""
    names = []

    async def set_enabled(services, actor, key, *_, **__):
        job = await jobs.get(services, actor, key)
        if job.name == "report":
            doubt = Doubt("doubt", Message(t"a run would be lost; see `{Do('job get report')}`"))
            services.confirm("disable", "report", [doubt])
        names.append(job.name)
        return job

    monkeypatch.setattr(jobs, "set_enabled", set_enabled)
    return names


@pytest.fixture
def disable_three(client):
    ids = [client.jobs.get(name).id for name in ("refund", "report", "send_orders")]
    return {"action": "disable", "_selected_action": ids, "index": 0, **new_page()}


def test_a_question_about_one_of_several_jobs_changes_each_once(admin, disabled, disable_three):
    question = admin.post(HOME, disable_three)
    assert "Disabled: refund, send_orders" in text(question)
    assert "A run would be lost; see manage.py everbell job get report" in text(question)
    assert disabled == ["refund", "send_orders"]

    done = admin_forms.send(admin, question)

    assert "Disabled: report" in text(done)
    assert disabled == ["refund", "send_orders", "report"]


def test_a_double_click_shows_the_question_too(admin, disabled, disable_three):
    admin.post(HOME, disable_three)

    admin_forms.send(admin, admin.post(HOME, disable_three))

    assert disabled == ["refund", "send_orders", "report"]


def test_a_selected_job_that_has_left_the_list_is_reported(admin, disabled, disable_three):
    page = admin.post(f"{HOME}?q=refund", disable_three, follow=True)

    assert "2 of the selected jobs are no longer in this list" in text(page)


def test_a_repeated_hold_does_not_outlast_a_release(admin, client):
    form = new_page()
    admin.post(f"{HOME}hold/", form)
    client.holds.release(*client.holds.list())

    page = admin.post(f"{HOME}hold/", form, follow=True)

    assert "Already sent: Held: all jobs" in text(page)
    assert not list(client.holds.list())


def test_a_refused_form_can_be_sent_again(admin, client):
    form = new_page()
    hold = client.holds.create("project", "default")
    assert "All jobs are already on hold" in text(admin.post(f"{HOME}hold/", form))
    client.holds.release(hold)

    admin.post(f"{HOME}hold/", form)

    assert list(client.holds.list())


def test_a_release_leaves_a_hold_that_its_page_did_not_show(admin, client):
    shown = client.holds.create("project", "default")
    form = admin.get(f"{HOME}release/")
    client.holds.release(shown)
    client.holds.create("project", "default", reason="new disks")

    again = admin_forms.send(admin, form, missed="skip")
    assert "new disks" in text(again)
    assert list(client.holds.list())

    admin_forms.send(admin, again, missed="skip")
    assert not list(client.holds.list())


def test_a_release_asks_again_if_the_first_run_has_passed(admin, client, monkeypatch):
    from everbell.django import conf

    client.jobs.hold("send_orders")
    job = client.jobs.get("send_orders")
    second = timedelta(seconds=1)
    monkeypatch.setattr(conf, "local_now", lambda: job.next_run - second)
    form = admin.get(f"{HOME}release/?job={job.id}")
    monkeypatch.setattr(conf, "local_now", lambda: job.next_run + second)

    again = admin_forms.send(admin, form, missed="auto")

    assert "1 job missed planned runs" in text(again)
    assert list(client.holds.list())


def test_a_release_of_selected_jobs_asks_only_about_those_with_a_hold(admin, client, disable_three):
    client.jobs.hold("report")

    form = admin.post(HOME, disable_three | {"action": "release"}, follow=True)

    assert "Not released: refund, send_orders have no hold of their own." in text(form)
    assert "<h1>Release report</h1>" in form.text


def test_running_several_jobs_names_the_one_that_is_held(admin, client, disable_three):
    client.jobs.hold("report")

    page = admin.post(HOME, disable_three | {"action": "run_now"}, follow=True)

    assert "On hold: report. Queued runs start after the release." in text(page)


def test_a_job_that_is_not_in_the_code_cannot_be_run(admin, client):
    from everbell.django.registry import ProjectJobs

    with override_settings(SCHEDULED_JOBS={}):
        asyncio.run(ProjectJobs().register())
    job = client.jobs.get("clear-sessions")

    assert "Run now" not in text(admin.get(f"{HOME}{job.id}/change/"))
    assert "can't be run" in text(admin.post(f"{HOME}{job.id}/run/", follow=True))
    assert not list(client.runs.list(job=job))
