"""Alerts on the command line."""

import asyncio
import json

import pytest

from everbell.domain.run import NewRun, RunKey
from everbell.domain.runs.keys import SUMMARY
from everbell.stores.sqlite import SqliteStore


@pytest.fixture
def alerts(bare_cli, monkeypatch):
    """Create an alert with options, and return its action."""
    monkeypatch.setenv("EVERBELL_NOTIFICATIONS_SMTP_HOST", "mail.example.com")
    assert bare_cli("init") == 0

    def create(*options):
        assert (
            bare_cli("alert", "create", "ops", "--to", "ops@example.com", "--json", *options) == 0
        )
        return json.loads(bare_cli.out)["data"]["action"]

    return create


def test_all_rules_are_stored(bare_cli, alerts):
    assert bare_cli("job", "create", "a", "--tag", "nightly", "--", "true") == 0
    rules = ("--after", "3", "--job", "a", "--tag", "nightly", "--per-hour", "2", "--on", "late")
    action = alerts(*rules, "--quiet-hours", "22:00-07:00", "--tz", "Europe/Berlin")
    assert action == {
        "kind": "notify",
        "to": ["ops@example.com"],
        "on": ["late"],
        "after": 3,
        "jobs": ["a"],
        "tags": ["nightly"],
        "per_hour": 2,
        "quiet": "22:00-07:00",
    }
    assert bare_cli.err == ""


def test_a_new_alert_also_reports_short_runs(alerts):
    assert alerts()["on"] == ["failure", "recovered", "parked", "missed", "late", "long", "short"]


def test_a_job_that_does_not_exist_is_mentioned(bare_cli, alerts):
    alerts("--job", "bakcup")
    assert "names the job `bakcup`, which doesn't exist" in bare_cli.err


@pytest.mark.parametrize("option", ["--job", "--tag", "--quiet-hours"])
def test_an_empty_variable_is_refused(bare_cli, alerts, option):
    assert bare_cli("alert", "create", "ops", "--to", "ops@example.com", option, "") != 0


def test_the_status_does_not_list_summaries_that_wait_for_their_time(bare_cli, alerts, tmp_path):
    async def report():
        store = await SqliteStore.open(tmp_path / "everbell.db")
        for trigger_id in (SUMMARY, "other"):
            key = RunKey(1, 1, trigger_id)
            new = NewRun(key=key, project_id=1, version=1, trigger="chain", due_us=1 << 52)
            await store.enqueue(new, 1)
        await store.close()

    alerts()
    asyncio.run(report())
    assert bare_cli("status", "--json") == 0
    assert [run["id"] for run in json.loads(bare_cli.out)["data"]["waiting"]] == ["1-1-other"]


@pytest.mark.parametrize("words", [("delete", "--yes"), ("edit", "--after", "2"), ("test",)])
def test_commands_for_alerts_leave_other_jobs_alone(cli, words):
    assert cli("job", "create", "backup", "--", "true") == 0
    assert cli("alert", *words, "backup") == 2
    assert "`backup` is not an alert" in cli.err


def test_an_edit_changes_only_the_given_rules(bare_cli, alerts):
    before = alerts("--after", "3")
    assert bare_cli("alert", "edit", "ops", "--to", "new@example.com", "--json") == 0
    assert json.loads(bare_cli.out)["data"]["action"] == before | {"to": ["new@example.com"]}
    assert bare_cli("alert", "edit", "ops") == 2
    assert bare_cli("alert", "delete", "ops", "--yes") == 0


def test_an_import_says_that_the_mail_of_cron_ends(cli, tmp_path):
    (tmp_path / "mine").write_text("MAILTO=ops@example.com\n0 2 * * * true\n")
    assert cli("import", "crontab", "mine") == 0
    assert "no output is mailed to ops@example.com" in cli.err
    assert "then import again" in cli.err


def test_doctor_finds_a_mail_password_that_others_can_read(cli, tmp_path):
    (tmp_path / "everbell.toml").write_text('[notifications.smtp]\npassword = "swordfish"\n')
    (tmp_path / "everbell.toml").chmod(0o644)
    cli("doctor")
    assert "which contains notifications.smtp.password" in cli.out


def test_the_command_for_a_test_message_names_the_project(bare_cli, alerts):
    assert bare_cli("project", "create", "shop") == 0
    assert bare_cli("alert", "create", "ops", "--project", "shop", "--to", "ops@example.com") == 0
    assert "everbell alert test ops --project shop" in bare_cli.err
