"""The zone of a new alert, and what `alert create` and `alert edit` say about an alert's rules."""

import io
import json
import re
import shlex
import sys
from pathlib import Path

import pytest

from everbell.cli.jobs import default_zone
from everbell.config.template import short_config_text

CREATE = ("alert", "create", "ops", "--to", "ops@example.com", "-o", "table")
EDIT = ("alert", "edit", "ops", "-o", "table")
QUIET = ("--quiet-hours", "22:00-07:00")
ZONE_NOTE = "are in UTC, but this machine is in Asia/Tokyo"
REMINDS = "it reminds you daily at 09:00"


@pytest.fixture(autouse=True)
def mail_host(monkeypatch):
    monkeypatch.setenv("EVERBELL_NOTIFICATIONS_SMTP_HOST", "127.0.0.1")


@pytest.fixture
def in_tokyo(monkeypatch):
    monkeypatch.setattr(default_zone, "local_zone", lambda: "Asia/Tokyo")


def stored_alert(cli, *options):
    assert cli("alert", "list", "--json", *options) == 0
    [alert] = json.loads(cli.out)["data"]
    return alert


def import_crontab(cli, *options):
    Path("tab").write_text("MAILTO=ops@example.com\n0 2 * * * true\n")
    assert cli("import", "crontab", "tab", *options) == 0, cli.err


def test_a_new_alert_names_a_zone_that_nobody_chose(cli, in_tokyo):
    assert cli(*CREATE) == 0

    assert ZONE_NOTE in cli.err


@pytest.mark.parametrize("project", ["default", "shop"])
def test_the_advised_command_changes_only_the_zone(cli, in_tokyo, project):
    assert cli("project", "create", "shop") == 0
    assert cli(*CREATE, *QUIET, "--project", project) == 0
    [advice] = re.findall(r"`everbell (alert edit .*?)`", cli.err)
    before = stored_alert(cli, "--project", project)

    assert cli(*shlex.split(advice)) == 0

    after = stored_alert(cli, "--project", project)
    assert after["timezone"] == "Asia/Tokyo"
    assert after["action"] == before["action"]


def test_a_chosen_zone_is_not_named(cli, in_tokyo):
    assert cli(*CREATE, "--tz", "UTC") == 0

    assert "this machine" not in cli.err


def test_a_zone_with_the_times_of_this_machine_is_not_named(cli, monkeypatch):
    monkeypatch.setattr(default_zone, "local_zone", lambda: "Atlantic/Reykjavik")

    assert cli(*CREATE) == 0

    assert "this machine" not in cli.err


@pytest.mark.parametrize(
    ("options", "is_named"),
    [(QUIET, True), ((*QUIET, "--tz", "UTC"), False), (("--per-hour", "5"), False)],
)
def test_an_edit_names_the_zone_of_new_quiet_hours(cli, in_tokyo, options, is_named):
    assert cli(*CREATE) == 0

    assert cli(*EDIT, *options) == 0

    assert (ZONE_NOTE in cli.err) == is_named


def test_the_alert_for_mailto_gets_the_zone_of_its_job(cli):
    import_crontab(cli, "--tz", "Asia/Tokyo")

    assert stored_alert(cli)["timezone"] == "Asia/Tokyo"


@pytest.mark.parametrize("options", [(), ("--tz", "Europe/Berlin"), ("--prune", "--yes")])
def test_importing_again_leaves_the_stored_alert_for_mailto_alone(cli, options):
    # Release 1.11 stored the alert in UTC, whatever the zone of its jobs.
    import_crontab(cli, "--tz", "Asia/Tokyo")
    assert cli("alert", "edit", stored_alert(cli)["name"], "--tz", "UTC") == 0
    before = stored_alert(cli)

    import_crontab(cli, *options)

    assert stored_alert(cli) == before


def test_an_alert_of_a_new_installation_says_that_it_reminds(cli):
    assert cli(*CREATE) == 0

    assert REMINDS in cli.err


def test_an_alert_of_an_upgraded_installation_says_that_it_does_not_remind(cli):
    Path("everbell.toml").write_text(short_config_text())

    assert cli(*CREATE) == 0

    assert "it reports each problem once" in cli.err
    assert REMINDS not in cli.err


@pytest.mark.parametrize("added", ["", '[server]\ntimezone = "UTC"\n'], ids=["unedited", "edited"])
def test_the_advised_line_switches_reminders_on(cli, added):
    config = Path("everbell.toml")
    config.write_text(short_config_text() + added)
    assert cli(*CREATE) == 0
    [line] = re.findall(r"put (.*) on the first line of everbell\.toml", cli.err)

    config.write_text(f"{line}\n{config.read_text()}")

    assert cli("alert", "create", "second", "--to", "ops@example.com", "-o", "table") == 0
    assert REMINDS in cli.err


SLACK = "https://hooks.slack.com/services/T0000/B0000/hiddentoken"
NO_LIBRARY = "can't send the chat messages of alert `ops`"


@pytest.fixture
def without_apprise(monkeypatch):
    monkeypatch.setitem(sys.modules, "apprise", None)


@pytest.fixture
def slack_secret(cli, monkeypatch):
    """A reference to the address, which the rules for a new alert can't see."""
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(SLACK.encode())))
    assert cli("secret", "set", "CHAT") == 0, cli.err
    return "${secret.CHAT}"


@pytest.mark.parametrize("url", [SLACK, "https://discord.com/api/webhooks/1/hiddentoken"])
def test_the_url_of_a_chat_is_refused_without_the_library(cli, without_apprise, url):
    assert cli("alert", "create", "ops", "--to", url) == 2

    assert "can't send messages to" in cli.err
    assert "hiddentoken" not in cli.err


def test_a_stored_chat_alert_can_be_edited_without_the_library(cli, monkeypatch):
    assert cli("alert", "create", "ops", "--to", SLACK) == 0
    monkeypatch.setitem(sys.modules, "apprise", None)

    assert cli("job", "edit", "ops", "--description", "on call") == 0, cli.err


def test_a_new_chat_alert_warns_of_its_missing_library(cli, slack_secret, without_apprise):
    assert cli("alert", "create", "ops", "--to", slack_secret, "--json") == 0

    assert NO_LIBRARY in cli.err
    assert json.loads(cli.out)["data"]["name"] == "ops"


def test_only_the_edit_that_adds_a_chat_warns_of_its_missing_library(
    cli, slack_secret, without_apprise
):
    assert cli(*CREATE) == 0
    assert NO_LIBRARY not in cli.err

    assert cli(*EDIT, "--to", slack_secret) == 0

    assert NO_LIBRARY in cli.err
