"""Secrets on the command line: the value is never an argument."""

from __future__ import annotations

import asyncio
import io
import json
import sqlite3
import time
from contextlib import closing
from unittest.mock import Mock

import pytest

from everbell.config.secrets import load_secrets
from everbell.domain.errors import RefusedError
from everbell.domain.secrets.secrets import key_id, unseal
from everbell.ports.store import Page
from everbell.stores.sqlite import SqliteStore


class Stdin(io.StringIO):
    def __init__(self, data, *, terminal=False):
        super().__init__()
        self.buffer = io.BytesIO(data)
        self.terminal = terminal

    def isatty(self):
        return self.terminal


@pytest.fixture
def cli(cli, monkeypatch):

    def given(data, *args, terminal=False):
        monkeypatch.setattr("sys.stdin", Stdin(data, terminal=terminal))
        return cli(*args)

    cli.given = given
    return cli


def listed(cli):
    assert cli("secret", "list", "--json") == 0, cli.err
    return {one["name"]: one for one in json.loads(cli.out)["data"]}


def test_a_value_comes_from_stdin_a_file_or_a_hidden_answer(cli, tmp_path, monkeypatch):
    assert cli.given(b"swordfish\n", "secret", "set", "A", "--host", "a.example") == 0
    assert cli.err == (
        "secret `A` of project `default` set, only for callbacks to a.example\n"
        "use it in a job as ${secret.A}\n"
    )
    (tmp_path / "key.pem").write_bytes(b"one\ntwo\n")
    assert cli.given(b"", "secret", "set", "B", "--file", "key.pem") == 0
    monkeypatch.setattr("everbell.cli.rights.credential.getpass", lambda _: "swordfish")
    assert cli.given(b"", "secret", "set", "C", terminal=True) == 0
    monkeypatch.setattr("everbell.cli.rights.credential.getpass", lambda _: "-----BEGIN KEY-----")
    assert cli.given(b"", "secret", "set", "FIRST_LINE", terminal=True) == 2
    assert cli.given(b"marlin", "secret", "rotate", "A") == 0
    assert "`A` of project `default` replaced, only" in cli.err
    found = listed(cli)
    assert {name: one["hosts"] for name, one in found.items()} == {
        "A": ["a.example"],
        "B": [],
        "C": [],
    }
    assert cli("secret", "list") == 0
    assert "only for hosts" in cli.out
    assert "swordfish" not in cli.out


@pytest.mark.parametrize("data", [b"", b"\n", b" \r\n"])
def test_an_empty_variable_is_not_a_valid_secret_value(cli, data):
    assert cli.given(b"old", "secret", "set", "A") == 0
    before = listed(cli)
    assert cli.given(data, "secret", "set", "A") == 2
    assert "stdin is empty" in cli.err
    assert "is it an empty shell variable? nothing was changed" in cli.err
    assert cli.given(b"\xff\xd8", "secret", "set", "A") == 2
    assert "base64" in cli.err
    assert listed(cli) == before


def test_an_empty_name_matches_nothing(cli):
    assert cli.given(b"old", "secret", "set", "A") == 0
    for command in (("delete", "--yes"), ("rotate",), ("get",)):
        assert cli.given(b"new", "secret", command[0], "", *command[1:]) != 0
        assert cli.given(b"new", "secret", command[0], "A", "-p", "", *command[1:]) != 0
    assert list(listed(cli)) == ["A"]


def test_a_typo_is_answered_with_the_nearest_name(cli):
    assert cli.given(b"old", "secret", "set", "API_TOKEN") == 0
    assert cli.given(b"new", "secret", "rotate", "API_TOKN") == 5
    assert "no secret 'API_TOKN' in project 'default'" in cli.err
    assert "did you mean 'API_TOKEN'?" in cli.err


def test_deleting_asks_and_names_the_jobs_that_would_fail(cli):
    assert cli.given(b"x", "secret", "set", "A") == 0
    assert cli("job", "create", "user", "--env", "T=${secret.A}", "--", "true") == 0, cli.err
    assert cli.given(b"", "secret", "delete", "A") == 2
    assert "confirmation needed" in cli.err
    assert cli("secret", "delete", "A", "--yes") == 0
    assert "1 job uses secret 'A' and would fail: `user`" in cli.err
    assert "secret `A` of project `default` deleted" in cli.err
    assert listed(cli) == {}


def test_a_backup_is_of_use_only_with_its_key(cli, tmp_path):
    assert cli.given(b"swordfish", "secret", "set", "A") == 0
    assert cli("backup", "a.db", "--with-secrets") == 0, cli.err
    assert b"swordfish" not in (tmp_path / "a.db").read_bytes()
    assert cli("restore", "a.db", "--yes") == 0, cli.err
    key = load_secrets(tmp_path).key

    async def value(key):
        store = await SqliteStore.open(tmp_path / "everbell.db")
        try:
            (project,), _ = await store.list_projects(None, Page())
            (secret,) = await store.read_secrets(project.id, ["A"])
            return unseal([key], secret, project.uuid)
        finally:
            await store.close()

    assert asyncio.run(value(key)) == "swordfish"
    with pytest.raises(RefusedError, match="another key"):
        asyncio.run(value(b"the key of a thief"))
    assert cli("credential", "init", "--generate", "--force", "--yes") == 0
    assert cli("secret", "list") == 2
    assert "this database was created with another secret key" in cli.err
    assert "restore the .everbell file" in cli.err
    assert cli("doctor") == 1
    assert "created with another secret key" in cli.out + cli.err


def test_the_key_can_be_changed(cli, tmp_path):
    """The new key alone decrypts the values then; the old one stays for older backups."""
    assert cli.given(b"swordfish", "secret", "set", "A") == 0
    assert cli("backup", "a.db") == 0, cli.err
    (old,) = load_secrets(tmp_path).keys_of_values

    async def value(*keys):
        store = await SqliteStore.open(tmp_path / "everbell.db")
        try:
            (project,), _ = await store.list_projects(None, Page())
            (secret,) = await store.read_secrets(project.id, ["A"])
            return unseal(keys, secret, project.uuid)
        finally:
            await store.close()

    assert cli("secret", "rekey") == 0, cli.err
    assert "encrypted 1 secret with the new key" in cli.err
    new, *others = load_secrets(tmp_path).keys_of_values
    assert others == [old]
    assert asyncio.run(value(new)) == "swordfish"
    with pytest.raises(RefusedError, match="another key"):
        asyncio.run(value(old))
    # What is set from now on has the new key, and credentials still open the database.
    assert cli.given(b"marlin", "secret", "set", "B") == 0
    assert {one["key_id"] for one in listed(cli).values()} == {key_id(new)}
    assert cli("restore", "a.db", "--yes") == 0, cli.err
    assert asyncio.run(value(new, old)) == "swordfish"


def leakable(cli):
    """Return what someone with the .everbell file has or can compute."""
    assert cli("job", "get", "outside", "--json") == 0, cli.err
    ping_url = json.loads(cli.out)["data"]["ping_url"]
    assert cli("project", "secret", "default") == 0, cli.err
    secrets = load_secrets(".")
    return {ping_url, cli.out, secrets.cli, secrets.of_cluster("login"), *secrets.keys_of_values}


@pytest.mark.parametrize("interrupted_at", ["", "_stored_check", "_finish"])
def test_after_a_leak_nothing_of_the_old_file_works(cli, tmp_path, monkeypatch, interrupted_at):
    assert cli.given(b"swordfish", "secret", "set", "A") == 0
    assert cli("job", "create", "outside", "--every", "1h", "--external") == 0
    assert cli("credential", "create", "--name", "intruder") == 0
    assert cli("person", "invite", "sam", "--role", "viewer") == 0, cli.err
    assert cli("agent", "add", "web2") == 0, cli.err
    before, old = leakable(cli), load_secrets(tmp_path)
    assert cli("secret", "rekey", "--leaked") == 2, "it needs a confirmation"
    if interrupted_at:
        with monkeypatch.context() as patch:
            patch.setattr(
                f"everbell.cli.rights.leaked_key.{interrupted_at}", Mock(side_effect=OSError)
            )
            assert cli("secret", "rekey", "--leaked", "--yes") != 0
    assert cli("secret", "rekey", "--leaked", "--yes") == 0, cli.err
    assert "new ping URL" in cli.err
    assert not before & leakable(cli)
    new = load_secrets(tmp_path)
    assert listed(cli)["A"]["key_id"] == key_id(new.keys_of_values[0])
    assert cli("credential", "list", "--json") == 0
    valid = [one["api_key"] for one in json.loads(cli.out)["data"] if not one["archived"]]
    assert valid == [new.cli.api_key]
    for kind in ("person", "agent"):
        assert cli(kind, "list", "--json") == 0
        assert json.loads(cli.out)["data"] == []
    assert not (tmp_path / ".everbell.new").exists()
    min(tmp_path.glob(".everbell.old-*")).replace(tmp_path / ".everbell")
    assert load_secrets(tmp_path).key == old.key
    assert cli("secret", "list") == 2


def test_rekey_names_what_a_leaked_file_can_still_do(cli, monkeypatch):
    assert cli("secret", "rekey") == 0
    assert all(it in cli.err for it in ("admin credential", "ping URLs", "callbacks", "--leaked"))
    monkeypatch.setenv("EVERBELL_SECRET_KEY", load_secrets(".").secret_key)
    assert cli("secret", "rekey", "--leaked", "--yes") == 2
    assert "EVERBELL_SECRET_KEY is set" in cli.err


def test_the_key_is_not_changed_under_a_running_node(cli, tmp_path):
    now_us = time.time_ns() // 1000
    with closing(sqlite3.connect("everbell.db")) as db, db:
        db.execute(
            "INSERT INTO nodes (id, name, host, pid, version, started_us, heartbeat_us,"
            " lease_until_us, state, workers, running, queued, rss_bytes, cpu_percent, address)"
            f" VALUES ('n', 'web1', 'h', 1, '1', 1, {now_us}, {now_us + 60_000_000}, 'up',"
            " 9, 0, 0, 0, 0.0, '')"
        )
    before = load_secrets(tmp_path)
    assert cli("secret", "rekey") == 6
    assert "stop all nodes first" in cli.err
    assert load_secrets(tmp_path) == before


def test_an_export_holds_references_and_no_values(cli):
    assert cli.given(b"swordfish", "secret", "set", "A") == 0
    assert cli("job", "create", "user", "--env", "T=${secret.A}", "--", "true") == 0, cli.err
    assert cli("export") == 0
    assert "${secret.A}" in cli.out
    assert "swordfish" not in cli.out


def test_no_name_of_a_person_prevents_replacing_a_leaked_key(cli):
    assert cli("person", "invite", "ops/ann", "--role", "admin") == 0
    assert cli("secret", "rekey", "--leaked", "--yes") == 0, cli.err
    assert cli("person", "list") == 0
    assert "ops/ann" not in cli.out
