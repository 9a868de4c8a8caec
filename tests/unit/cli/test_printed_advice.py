"""Printed advice names its installation and project, and leaves choices to the user.

Advice is a command in the output that the user can paste. After `everbell --config FILE status`,
the advice `everbell start` is printed as `everbell --config FILE start`.
"""

import json
import re
import shlex

import pytest

from everbell.cli.advice import LOCAL_COMMANDS
from everbell.cli.messages import EXIT_USAGE
from everbell.domain.stored_sentences import RESTORE_REASON
from everbell.domain.times import DAY_US
from support.manual.pages import ROOT

USERS_TEXT = "everbell job list"
"""It looks like advice, but the user has given it as a name, description, command or reason."""
CONFIG = ("--config", "everbell.toml")


def advised(cli, beginning):
    """Return the arguments of the last printed command that begins with these words."""
    commands = re.findall(f"everbell ({beginning}[^`\n]*)", cli.out + cli.err)
    return shlex.split(commands[-1], comments=True)


def data(cli, *args):
    assert cli(*args, "-o", "json") == 0
    return json.loads(cli.out)["data"]


def test_the_typed_config_is_added_to_advice_but_not_to_the_users_text_or_to_json(cli):
    # The first three create a held job with a waiting run. The others show that job or run.
    commands = [
        ("job", "create", USERS_TEXT, "--description", USERS_TEXT, "--", *USERS_TEXT.split()),
        ("hold", "job", USERS_TEXT, "--reason", f"see `{USERS_TEXT}`"),
        ("job", "run", USERS_TEXT),
        ("job", "get", USERS_TEXT),
        ("job", "list"),
        ("run", "get", "--job", USERS_TEXT),
        ("logs", USERS_TEXT),
        ("why", USERS_TEXT),
        ("status",),
        ("doctor",),
    ]

    for command in commands:
        cli(*CONFIG, *command)
        printed = cli.out + cli.err

        advice_without_config = re.findall("everbell (?:start|hold|job run)", printed)
        assert advice_without_config == [], command
        assert USERS_TEXT in printed, command
        assert "everbell.toml job list" not in printed, f"{command} changed the user's text"

    why_as_json = data(cli, *CONFIG, "why", USERS_TEXT)
    assert "--config" not in str(why_as_json)


def commands_that_refuse_a_server():
    """Find each call such as `load_here("stop")` in the source, and return the commands' names.

    A command makes this call if it needs the node's files. The call refuses `--server`.
    """
    source = "".join(path.read_text() for path in (ROOT / "src/everbell/cli").rglob("*.py"))
    name_without_options = r'"([a-z -]+?)(?: --[^"]*)?"'
    return set(re.findall(rf"load_here\(\s*{name_without_options}", source))


def test_local_commands_are_those_that_refuse_a_server():
    """Advice relies on `LOCAL_COMMANDS` to say which commands to type on the node's machine."""
    # These work before there is an installation, so they don't load one with `load_here`.
    setup_commands = {"config", "credential init", "init", "start"}

    assert set(LOCAL_COMMANDS) == commands_that_refuse_a_server() | setup_commands


@pytest.mark.parametrize(("project", "other"), [("default", "shop"), ("shop", "default")])
def test_advice_stays_in_its_project(cli, monkeypatch, project, other):
    # Both projects have a disabled job `mail`, and the environment selects the other project.
    cli("project", "create", "shop")
    for name in (project, other):
        cli("job", "create", "mail", "-p", name, "--every", "1h", "--disabled", "--", "true")
    monkeypatch.setenv("EVERBELL_PROJECT", other)

    # The advice of `why` enables only the job that the user has asked about.
    cli("why", "mail", "-p", project)
    enable_command = advised(cli, "job enable")
    assert cli(*enable_command) == 0
    assert data(cli, "job", "get", "mail", "-p", project)["enabled"]
    assert not data(cli, "job", "get", "mail", "-p", other)["enabled"]

    # The advice about a missing secret names the project too.
    cli("job", "create", "dump", "-p", project, "--env", "DB=${secret.DB}", "--", "true")
    assert advised(cli, "secret set") == ["secret", "set", "DB", "--project", project]


@pytest.mark.parametrize(
    ("target", "missed"),
    [
        (("job", "invoices"), "auto"),
        (("all",), "auto"),
        (("all", "--reason", RESTORE_REASON), "skip"),
    ],
)
def test_the_release_that_why_advises_ends_the_hold(cli, target, missed):
    cli("job", "create", "invoices", "--cron", "0 6 * * *", "--", "true")
    cli("hold", *target)
    cli("why", "invoices")

    assert cli(*advised(cli, "hold release")) == 0

    assert f"missed runs: {missed}" in cli.err
    assert data(cli, "hold", "list") == []


def test_the_release_that_the_manual_advises_ends_the_hold(cli):
    page = (ROOT / "docs/how-to/troubleshoot.md").read_text()
    [command] = re.findall(r"`everbell (hold release ID[^`]*)`", page)
    cli("hold", "all")

    assert cli(*command.replace("ID", "1").split()) == 0

    assert data(cli, "hold", "list") == []


def test_the_release_after_a_restore_prints_a_working_command_for_each_choice(cli):
    cli("hold", "all", "--reason", RESTORE_REASON)

    assert cli("hold", "release", "1") == EXIT_USAGE

    assert "all jobs" in cli.err
    choices = re.findall(r"everbell hold release 1 --missed (\w+)", cli.err)
    assert choices == ["once", "each", "skip"]
    last_command = advised(cli, "hold release")
    assert cli(*last_command) == 0


@pytest.mark.parametrize("command", ["status", "doctor", "start"])
def test_a_django_project_is_advised_to_use_manage_py_and_not_init(bare_cli, tmp_path, command):
    (tmp_path / "manage.py").touch()

    assert bare_cli(command) != 0

    assert "manage.py scheduled_jobs_runner" in bare_cli.out + bare_cli.err
    assert "`everbell init" not in bare_cli.out + bare_cli.err


def test_a_wrong_key_is_named_with_its_source(cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", "another key of enough length")

    assert cli("job", "list") != 0
    assert "than the one in EVERBELL_SECRET_KEY" in cli.err


@pytest.mark.parametrize("command", ["status", "doctor"])
def test_the_advised_replacement_of_an_expiring_key_has_the_same_rights(cli, monkeypatch, command):
    # With 100 days' notice, a key that lasts 90 days is about to expire from the start.
    monkeypatch.setattr("everbell.domain.rights.key_expiry.NOTICE_US", 100 * DAY_US)
    cli("project", "create", "shop")
    options = ("--name=my ci", "--scope=read", "--project=shop", "--expires-in=90d")
    old = data(cli, "credential", "create", *options)
    cli(command)
    replacement = advised(cli, "credential create")

    new = data(cli, *replacement)

    assert replacement[-2:] == ["--expires-in", "90d"]
    for field in ("name", "scopes", "project_id"):
        assert new[field] == old[field]
