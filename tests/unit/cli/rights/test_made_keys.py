"""``credential revoke`` for a key that has created another one."""

import json
import re
import sqlite3
from contextlib import closing

import pytest

from everbell.cli.rights import made_keys


@pytest.fixture(autouse=True)
def _ci_made_deploy(cli):
    for name in ("ci", "deploy"):
        assert cli("credential", "create", "--name", name) == 0
    with closing(sqlite3.connect("everbell.db")) as db, db:
        db.execute(
            "UPDATE credentials SET creator_kind = 'key', creator_name = 'ci',"
            " creator_key_id = (SELECT id FROM credentials WHERE name = 'ci') WHERE name = 'deploy'"
        )


def revoked_names(cli):
    assert cli("credential", "list", "--json") == 0
    return [key["name"] for key in json.loads(cli.out)["data"] if key["archived"]]


def test_yes_is_no_choice(cli):
    assert cli("credential", "revoke", "ci", "--yes") == 6

    assert "deploy (id" in cli.err
    assert revoked_names(cli) == ["ci"]


@pytest.mark.parametrize(("choice", "revoked"), [("revoke", ["ci", "deploy"]), ("keep", ["ci"])])
def test_each_advised_command_works(cli, choice, revoked):
    cli("credential", "revoke", "ci", "--yes")
    [command] = re.findall(f"`everbell ([^`]* --made-keys {choice}[^`]*)`", cli.err)

    assert cli(*command.split()) == 0

    assert revoked_names(cli) == revoked


def test_the_choice_can_be_typed_twice_with_the_name(cli):
    assert cli("credential", "revoke", "ci", "--yes", "--made-keys", "revoke") == 0

    assert cli("credential", "revoke", "ci", "--yes", "--made-keys", "revoke") == 0

    assert revoked_names(cli) == ["ci", "deploy"]


def test_a_terminal_names_the_keys_and_asks(cli, monkeypatch):
    monkeypatch.setattr(made_keys, "can_ask", lambda: True)
    monkeypatch.setattr("click.termui.visible_prompt_func", lambda _: "revoke")

    assert cli("credential", "revoke", "ci", "--yes") == 0

    assert "deploy (id" in cli.err
    assert revoked_names(cli) == ["ci", "deploy"]
