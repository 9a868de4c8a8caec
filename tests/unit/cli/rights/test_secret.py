"""Secrets on the command line: the value is never an argument.

The database stores values encrypted. The keys are in the file `.everbell`, which `load_secrets`
reads. `cli.with_stdin(data, ...)` runs a command that has these bytes on its stdin.
"""

import asyncio
import io
import json
import sqlite3
import time
from contextlib import closing
from unittest.mock import Mock

import pytest

from everbell.cli.messages import EXIT_CONFLICT, EXIT_FAILED, EXIT_NOT_FOUND, EXIT_OK, EXIT_USAGE
from everbell.config.secrets import load_secrets
from everbell.domain.errors import RefusedError
from everbell.domain.secrets.secrets import key_id, unseal
from everbell.ports.store import Page
from everbell.stores.sqlite import SqliteStore

REKEY_LEAKED = ("secret", "rekey", "--leaked")


class Stdin(io.StringIO):
    def __init__(self, data, *, terminal=False):
        super().__init__()
        self.buffer = io.BytesIO(data)
        self.terminal = terminal

    def isatty(self):
        return self.terminal


@pytest.fixture
def cli(cli, monkeypatch):

    def with_stdin(data, *args, terminal=False):
        monkeypatch.setattr("sys.stdin", Stdin(data, terminal=terminal))
        return cli(*args)

    cli.with_stdin = with_stdin
    return cli


def set_secret(cli, name, value, *options):
    assert cli.with_stdin(value, "secret", "set", name, *options) == EXIT_OK, cli.err


def data(cli, *words):
    assert cli(*words, "--json") == EXIT_OK, cli.err
    return json.loads(cli.out)["data"]


def listed(cli):
    return {secret["name"]: secret for secret in data(cli, "secret", "list")}


def hosts_by_secret(cli):
    return {name: secret["hosts"] for name, secret in listed(cli).items()}


def decrypt(directory, name, *, keys):
    """Read a secret directly from the database, and decrypt it with these keys."""

    async def read():
        store = await SqliteStore.open(directory / "everbell.db")
        try:
            (project,), _ = await store.list_projects(None, Page())
            (secret,) = await store.read_secrets(project.id, [name])
            return unseal(keys, secret, project.uuid)
        finally:
            await store.close()

    return asyncio.run(read())


def test_a_value_comes_from_stdin(cli):
    set_secret(cli, "A", b"swordfish\n", "--host", "a.example")

    assert cli.err == (
        "secret `A` of project `default` set, only for callbacks to a.example\n"
        "use it in a job as ${secret.A}\n"
    )


def test_a_value_comes_from_a_file(cli, tmp_path):
    (tmp_path / "key.pem").write_bytes(b"one\ntwo\n")

    set_secret(cli, "B", b"", "--file", "key.pem")

    assert hosts_by_secret(cli) == {"B": []}


def test_a_value_comes_from_a_hidden_prompt(cli, monkeypatch):
    monkeypatch.setattr("everbell.cli.secrets.getpass", lambda _: "swordfish")

    assert cli.with_stdin(b"", "secret", "set", "C", terminal=True) == EXIT_OK

    assert hosts_by_secret(cli) == {"C": []}


def test_the_prompt_refuses_the_first_line_of_a_pasted_key(cli, monkeypatch):
    monkeypatch.setattr("everbell.cli.secrets.getpass", lambda _: "-----BEGIN KEY-----")

    assert cli.with_stdin(b"", "secret", "set", "FIRST_LINE", terminal=True) == EXIT_USAGE

    assert "the prompt reads only one line" in cli.err
    assert listed(cli) == {}


def test_rotating_keeps_the_hosts(cli):
    set_secret(cli, "A", b"swordfish\n", "--host", "a.example")

    assert cli.with_stdin(b"marlin", "secret", "rotate", "A") == EXIT_OK

    assert "`A` of project `default` replaced, only" in cli.err
    assert hosts_by_secret(cli) == {"A": ["a.example"]}


def test_the_list_shows_hosts_but_no_values(cli):
    set_secret(cli, "A", b"swordfish\n", "--host", "a.example")

    assert cli("secret", "list") == EXIT_OK

    assert "only for hosts" in cli.out
    assert "swordfish" not in cli.out


EMPTY = ["stdin is empty", "is it an empty shell variable? nothing was changed"]


@pytest.mark.parametrize(
    ("value", "messages"),
    [(b"", EMPTY), (b"\n", EMPTY), (b" \r\n", EMPTY), (b"\xff\xd8", ["base64"])],
)
def test_an_empty_or_binary_value_is_refused(cli, value, messages):
    set_secret(cli, "A", b"old")
    before = listed(cli)

    assert cli.with_stdin(value, "secret", "set", "A") == EXIT_USAGE

    for message in messages:
        assert message in cli.err
    assert listed(cli) == before


def test_an_empty_name_or_project_matches_nothing(cli):
    set_secret(cli, "A", b"old")

    for verb, *options in (("delete", "--yes"), ("rotate",), ("get",)):
        assert cli.with_stdin(b"new", "secret", verb, "", *options) != EXIT_OK, verb
        assert cli.with_stdin(b"new", "secret", verb, "A", "-p", "", *options) != EXIT_OK, verb

    assert list(listed(cli)) == ["A"]


def test_a_typo_is_answered_with_the_nearest_name(cli):
    set_secret(cli, "API_TOKEN", b"old")

    assert cli.with_stdin(b"new", "secret", "rotate", "API_TOKN") == EXIT_NOT_FOUND

    assert "no secret 'API_TOKN' in project 'default'" in cli.err
    assert "did you mean 'API_TOKEN'?" in cli.err


def test_deleting_asks_and_names_the_jobs_that_would_fail(cli):
    set_secret(cli, "A", b"x")
    assert cli("job", "create", "user", "--env", "T=${secret.A}", "--", "true") == EXIT_OK, cli.err

    assert cli.with_stdin(b"", "secret", "delete", "A") == EXIT_USAGE
    assert "confirmation needed" in cli.err

    assert cli("secret", "delete", "A", "--yes") == EXIT_OK
    assert "1 job uses secret 'A' and would fail: `user`" in cli.err
    assert "secret `A` of project `default` deleted" in cli.err
    assert listed(cli) == {}


@pytest.fixture
def restored_backup(cli, tmp_path):
    """The bytes of a backup with the secret A, from which the database has been restored."""
    set_secret(cli, "A", b"swordfish")
    assert cli("backup", "a.db", "--with-secrets") == EXIT_OK, cli.err
    backup = (tmp_path / "a.db").read_bytes()
    assert cli("restore", "a.db", "--yes") == EXIT_OK, cli.err
    return backup


def test_a_backup_is_of_use_only_with_its_key(restored_backup, tmp_path):
    own_key = load_secrets(tmp_path).key

    assert b"swordfish" not in restored_backup
    assert decrypt(tmp_path, "A", keys=[own_key]) == "swordfish"
    with pytest.raises(RefusedError, match="another key"):
        decrypt(tmp_path, "A", keys=[b"the key of a thief"])


def test_commands_explain_that_a_new_key_does_not_fit_the_database(cli, restored_backup):
    assert cli("credential", "init", "--generate", "--force", "--yes") == EXIT_OK

    assert cli("secret", "list") == EXIT_USAGE
    assert "this database was created with another secret key" in cli.err
    assert "restore the .everbell file" in cli.err

    assert cli("doctor") == EXIT_FAILED
    assert "created with another secret key" in cli.out + cli.err


def test_the_key_can_be_changed(cli, tmp_path):
    set_secret(cli, "A", b"swordfish")
    assert cli("backup", "a.db") == EXIT_OK, cli.err
    [old] = load_secrets(tmp_path).keys_of_values

    # After the change, only the new key decrypts the value.
    assert cli("secret", "rekey") == EXIT_OK, cli.err
    assert "encrypted 1 secret with the new key" in cli.err
    new, *others = load_secrets(tmp_path).keys_of_values
    assert others == [old]
    assert decrypt(tmp_path, "A", keys=[new]) == "swordfish"
    with pytest.raises(RefusedError, match="another key"):
        decrypt(tmp_path, "A", keys=[old])

    # A later secret has the new key too, and credentials still open the database.
    set_secret(cli, "B", b"marlin")
    key_ids = {secret["key_id"] for secret in listed(cli).values()}
    assert key_ids == {key_id(new)}

    # The file has kept the old key, so an older backup is still of use.
    assert cli("restore", "a.db", "--yes") == EXIT_OK, cli.err
    assert decrypt(tmp_path, "A", keys=[new, old]) == "swordfish"


def leakable(cli):
    """Return what someone with the .everbell file has or can compute."""
    ping_url = data(cli, "job", "get", "outside")["ping_url"]
    assert cli("project", "secret", "default") == EXIT_OK, cli.err
    secrets = load_secrets(".")
    return {ping_url, cli.out, secrets.cli, secrets.of_cluster("login"), *secrets.keys_of_values}


@pytest.mark.parametrize(
    "crashing_steps",
    [
        pytest.param([], id="no crash"),
        pytest.param(["_stored_check"], id="a crash before the database has the new key"),
        pytest.param(["_finish"], id="a crash before the new file is in place"),
    ],
)
def test_after_a_leak_nothing_of_the_old_file_works(cli, tmp_path, monkeypatch, crashing_steps):
    # There is a secret, a job with a ping URL, a further credential, a person and an agent.
    set_secret(cli, "A", b"swordfish")
    assert cli("job", "create", "outside", "--every", "1h", "--external") == EXIT_OK
    assert cli("credential", "create", "--name", "intruder") == EXIT_OK
    assert cli("person", "invite", "sam", "--role", "viewer") == EXIT_OK, cli.err
    assert cli("agent", "add", "web2") == EXIT_OK, cli.err
    leaked = leakable(cli)
    old_file = load_secrets(tmp_path)

    # Replace the keys. After a crash, the user repeats the command.
    assert cli(*REKEY_LEAKED) == EXIT_USAGE, "it needs a confirmation"
    for step in crashing_steps:
        with monkeypatch.context() as patch:
            patch.setattr(f"everbell.cli.rights.leaked_key.{step}", Mock(side_effect=OSError))
            assert cli(*REKEY_LEAKED, "--yes") != EXIT_OK
    assert cli(*REKEY_LEAKED, "--yes") == EXIT_OK, cli.err
    assert "new ping URL" in cli.err

    # Each leaked value is replaced, and the secret is encrypted with the new key.
    assert leaked & leakable(cli) == set()
    new_file = load_secrets(tmp_path)
    assert listed(cli)["A"]["key_id"] == key_id(new_file.keys_of_values[0])

    # Only the new file's credential has access, and no temporary file is left.
    credentials = data(cli, "credential", "list")
    valid_keys = [one["api_key"] for one in credentials if not one["archived"]]
    assert valid_keys == [new_file.cli.api_key]
    assert data(cli, "person", "list") == []
    assert data(cli, "agent", "list") == []
    assert not (tmp_path / ".everbell.new").exists()

    # The old file was kept for older backups, but the database refuses it.
    oldest_copy = min(tmp_path.glob(".everbell.old-*"))
    oldest_copy.replace(tmp_path / ".everbell")
    assert load_secrets(tmp_path).key == old_file.key
    assert cli("secret", "list") == EXIT_USAGE


def test_a_plain_rekey_names_what_a_leaked_file_can_still_do(cli):
    assert cli("secret", "rekey") == EXIT_OK

    for words in ("admin credential", "ping URLs", "callbacks", "--leaked"):
        assert words in cli.err


def test_a_leaked_key_is_not_replaced_while_a_variable_sets_it(cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", load_secrets(".").secret_key)

    assert cli(*REKEY_LEAKED, "--yes") == EXIT_USAGE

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

    assert cli("secret", "rekey") == EXIT_CONFLICT

    assert "stop all nodes first" in cli.err
    assert load_secrets(tmp_path) == before


def test_an_export_holds_references_and_no_values(cli):
    set_secret(cli, "A", b"swordfish")
    assert cli("job", "create", "user", "--env", "T=${secret.A}", "--", "true") == EXIT_OK, cli.err

    assert cli("export") == EXIT_OK

    assert "${secret.A}" in cli.out
    assert "swordfish" not in cli.out


def test_no_name_of_a_person_prevents_replacing_a_leaked_key(cli):
    assert cli("person", "invite", "ops/ann", "--role", "admin") == EXIT_OK

    assert cli(*REKEY_LEAKED, "--yes") == EXIT_OK, cli.err

    assert cli("person", "list") == EXIT_OK
    assert "ops/ann" not in cli.out
