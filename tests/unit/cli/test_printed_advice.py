"""Printed advice names its installation and project, and leaves choices to the user."""

import json
import re
import shlex

import pytest

from everbell.cli.advice import LOCAL_COMMANDS
from everbell.domain.times import DAY_US
from support.manual.pages import ROOT

USERS_TEXT = "everbell job list"
CONFIG = ("--config", "everbell.toml")


def advised(cli, beginning):
    """Return the arguments of the last printed command that begins with these words."""
    commands = re.findall(f"everbell ({beginning}[^`\n]*)", cli.out + cli.err)
    return shlex.split(commands[-1], comments=True)


def data(cli, *args):
    assert cli(*args, "-o", "json") == 0
    return json.loads(cli.out)["data"]


def test_only_advice_gets_the_typed_beginning(cli):
    printed = {}
    for command in (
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
    ):
        cli(*CONFIG, *command)
        printed[command] = cli.out + cli.err

    for text in printed.values():
        assert USERS_TEXT in text
        assert "everbell.toml job list" not in text
        assert not re.search("everbell (start|hold|job run)", text)
    assert "--config" not in str(data(cli, *CONFIG, "why", USERS_TEXT))


def test_local_commands_are_those_that_refuse_a_server():
    source = "".join(path.read_text() for path in (ROOT / "src/everbell/cli").rglob("*.py"))
    refusing = set(re.findall(r'load_here\(\s*"([a-z -]+?)(?: --[^"]*)?"', source))
    # These work before there is an installation, so they don't load one with `load_here`.
    assert refusing | {"config", "credential init", "init", "start"} == set(LOCAL_COMMANDS)


@pytest.mark.parametrize(("project", "other"), [("default", "shop"), ("shop", "default")])
def test_advice_stays_in_its_project(cli, monkeypatch, project, other):
    cli("project", "create", "shop")
    for name in (project, other):
        cli("job", "create", "mail", "-p", name, "--every", "1h", "--disabled", "--", "true")
    monkeypatch.setenv("EVERBELL_PROJECT", other)

    cli("why", "mail", "-p", project)
    assert cli(*advised(cli, "job enable")) == 0

    assert data(cli, "job", "get", "mail", "-p", project)["enabled"]
    assert not data(cli, "job", "get", "mail", "-p", other)["enabled"]
    cli("job", "create", "dump", "-p", project, "--env", "DB=${secret.DB}", "--", "true")
    assert advised(cli, "secret set") == ["secret", "set", "DB", "--project", project]


def test_the_user_chooses_what_a_release_does(cli):
    cli("hold", "all")
    assert cli("hold", "release", "1") == 2
    assert "all jobs" in cli.err
    assert re.findall(r"everbell hold release 1 --missed (\w+)", cli.err) == [
        "once",
        "each",
        "skip",
    ]
    assert cli(*advised(cli, "hold release")) == 0


@pytest.mark.parametrize("command", ["status", "doctor", "start"])
def test_no_new_key_is_offered_in_a_django_project(bare_cli, tmp_path, command):
    (tmp_path / "manage.py").touch()
    assert bare_cli(command) != 0
    assert "manage.py scheduled_jobs_runner" in bare_cli.out + bare_cli.err
    assert "`everbell init" not in bare_cli.out + bare_cli.err


def test_a_wrong_key_is_named_with_its_source(cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", "another key of enough length")
    assert cli("job", "list") != 0
    assert "than the one in EVERBELL_SECRET_KEY" in cli.err


@pytest.mark.parametrize("command", ["status", "doctor"])
def test_a_replacement_key_has_the_same_rights(cli, monkeypatch, command):
    monkeypatch.setattr("everbell.domain.rights.key_expiry.NOTICE_US", 100 * DAY_US)
    cli("project", "create", "shop")
    old = data(
        cli,
        "credential",
        "create",
        "--name=my ci",
        "--scope=read",
        "--project=shop",
        "--expires-in=90d",
    )
    cli(command)
    replacement = advised(cli, "credential create")

    new = data(cli, *replacement)

    assert replacement[-2:] == ["--expires-in", "90d"]
    for field in ("name", "scopes", "project_id"):
        assert new[field] == old[field]
