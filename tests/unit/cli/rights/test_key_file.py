"""Commands work with a secret key in the file that EVERBELL_SECRET_KEY_FILE names."""

import io
import json
import os
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_OK, EXIT_USAGE
from everbell.config.secrets import load_secrets

KEY = "the key in the mounted file"


@pytest.fixture
def key_file(bare_cli, monkeypatch, tmp_path):
    path = tmp_path / "key"
    path.write_text(f"{KEY}\n")
    monkeypatch.setenv("EVERBELL_SECRET_KEY_FILE", str(path))
    return path


@pytest.fixture
def cli(bare_cli, key_file, monkeypatch):
    """The command line of an installation that has a stored secret, and no `.everbell`."""
    assert bare_cli("init") == EXIT_OK
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"swordfish")))
    assert bare_cli("secret", "set", "TOKEN") == EXIT_OK
    return bare_cli


def stored_key_id():
    with closing(sqlite3.connect("everbell.db")) as db:
        [[key_id]] = db.execute("SELECT key_id FROM secrets").fetchall()
    return key_id


def test_the_key_stays_in_its_file(cli):
    assert not Path(".everbell").exists()
    assert KEY not in os.environ.values()


def test_doctor_names_the_variable(cli):
    cli("doctor")

    assert "the key is in EVERBELL_SECRET_KEY_FILE" in cli.out


def test_another_key_is_refused_with_the_name_of_the_variable(cli, key_file):
    key_file.write_text("another key of enough length")

    assert cli("secret", "list") == EXIT_USAGE
    assert "than the one in EVERBELL_SECRET_KEY_FILE" in cli.err
    assert "line end" not in cli.err


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_doctor_explains_a_key_that_has_lost_its_line_end(bare_cli, key_file, line_end):
    with pytest.MonkeyPatch.context() as earlier:
        earlier.delenv("EVERBELL_SECRET_KEY_FILE")
        earlier.setenv("EVERBELL_SECRET_KEY", KEY + line_end)
        assert bare_cli("init") == EXIT_OK

    bare_cli("doctor")

    assert "line end" in bare_cli.out


def test_a_backup_is_restored(cli):
    assert cli("backup", "copy.db") == EXIT_OK
    assert cli("secret", "delete", "TOKEN", "--yes") == EXIT_OK

    assert cli("restore", "copy.db", "--yes") == EXIT_OK, cli.err

    assert cli("secret", "list") == EXIT_OK
    assert "TOKEN" in cli.out


def test_a_backup_is_restored_with_secrets_whose_key_the_file_overrides(bare_cli, key_file):
    Path(".everbell").write_text(json.dumps({"secret_key": "a key that is overridden"}))
    assert bare_cli("init") == EXIT_OK

    assert bare_cli("backup", "copy.db", "--with-secrets") == EXIT_OK

    assert "EVERBELL_SECRET_KEY_FILE overrides" in bare_cli.err
    assert bare_cli("restore", "copy.db", "--with-secrets", "--yes") == EXIT_OK, bare_cli.err


def test_rekey_changes_nothing_if_it_has_no_place_for_the_new_key(cli):
    before = stored_key_id()

    assert cli("secret", "rekey") == EXIT_USAGE

    assert ".everbell" in cli.err
    assert stored_key_id() == before


def test_rekey_works_after_the_steps_of_the_guide(cli, monkeypatch):
    before = stored_key_id()
    Path(".everbell").write_text(json.dumps({"secret_key": KEY}))
    monkeypatch.delenv("EVERBELL_SECRET_KEY_FILE")

    assert cli("secret", "rekey") == EXIT_OK, cli.err

    assert stored_key_id() != before


def test_a_leaked_key_is_not_replaced_while_the_file_overrides_it(cli):
    Path(".everbell").write_text(json.dumps({"secret_key": KEY}))

    assert cli("secret", "rekey", "--leaked", "--yes") == EXIT_USAGE

    assert "EVERBELL_SECRET_KEY_FILE is set" in cli.err
    assert load_secrets(".").secret_key == KEY
