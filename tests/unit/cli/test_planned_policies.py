"""A job that names its period catches up all slots and queues them, and each interface says so."""

import pytest

from everbell.domain.times import HOUR_US
from everbell.system import SystemClock
from support.callers.interfaces import Interfaces

ACTION = {"kind": "http", "url": "http://127.0.0.1:9/?from=${run.previous_slot}", "template": True}


@pytest.fixture
def interfaces(cli):
    with Interfaces(cli, ()) as opened:
        opened.api("POST", "/jobs", {"name": "export", "schedule": "0 * * * *", "action": ACTION})
        yield opened


def test_the_preview_of_an_outage_names_the_policies_that_apply(interfaces):
    [job] = interfaces.api("GET", "/simulate?down=03:00-06:00").data["jobs"]

    assert job["misfire"] == "all"
    assert job["overlap"] == "queue"


def test_the_page_of_the_job_names_the_policies_that_apply(interfaces):
    page = interfaces.open("jobs/1")

    assert "Start all missed runs" in page.html
    assert "Wait for its end, then run" in page.html


def test_the_page_finds_a_period_in_a_masked_header(interfaces):
    action = ACTION | {"url": "http://127.0.0.1:9/", "headers": {"X-From": "${run.previous_slot}"}}
    interfaces.api("POST", "/jobs", {"name": "sync", "schedule": "0 * * * *", "action": action})

    assert "Start all missed runs" in interfaces.open("jobs/2").html


def test_the_form_names_the_policies_that_apply(interfaces):
    assert "Start all missed runs, up to" in interfaces.open("jobs/1/edit").text


def test_a_restore_names_the_policy_that_applies(cli, monkeypatch):
    options = ("--schedule", "0 * * * *", "--http", ACTION["url"], "--template")
    assert cli("job", "create", "export", *options) == 0
    assert cli("backup", "copy.db") == 0
    later_us = SystemClock().now_us() + 2 * HOUR_US
    monkeypatch.setattr(SystemClock, "now_us", lambda self: later_us)

    assert cli("restore", "copy.db", "--dry-run") == 0

    assert "(misfire `all`)" in cli.err
