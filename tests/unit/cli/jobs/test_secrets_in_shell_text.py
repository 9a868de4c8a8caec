"""A new command can't have a secret in the text for a shell, but a stored one can be kept."""

import io
import json
from pathlib import Path
from unittest import mock

import pytest

LINE = "echo ${secret.db-key}"
HINT = "db_key=${secret.db-key}"


def apply(cli, **fields):
    job = {"name": "a", "action": {"kind": "command", "argv": ["sh", "-c", LINE]}, **fields}
    Path("jobs.json").write_text(json.dumps({"jobs": [job]}))
    return cli("apply", "-f", "jobs.json")


@pytest.fixture
def stored(cli, monkeypatch):
    """The job `a`, as release 1.13 has accepted it."""
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"value")))
    assert cli("secret", "set", "db-key") == 0, cli.err
    with mock.patch("everbell.usecases.jobs.validate.shell_text_problems", return_value=[]):
        assert apply(cli) == 0, cli.err


@pytest.mark.parametrize(
    "words", [("--", "env", "A=b", "sh", "-c", LINE), ("--check", f"sh -c '{LINE}'", "--", "true")]
)
def test_a_new_job_is_refused(cli, words):
    assert cli("job", "create", "a", *words) != 0

    assert HINT in cli.err.lower()
    assert cli("job", "get", "a") != 0


def test_a_new_job_in_a_file_is_refused(cli):
    assert apply(cli) != 0

    assert HINT in cli.err.lower()


def test_a_line_of_a_crontab_is_refused(cli):
    Path("tab").write_text(f"@daily {LINE}\n")

    assert cli("import", "crontab", "tab") != 0

    assert HINT in cli.err.lower()


def test_a_changed_command_is_refused(cli, stored):
    assert cli("job", "edit", "a", "--", "sh", "-c", f"{LINE} again") != 0

    assert HINT in cli.err.lower()


def test_a_stored_job_can_get_other_variables(cli, stored):
    assert cli("job", "edit", "a", "--env", "A=b") == 0, cli.err


def test_a_stored_job_can_be_applied_again(cli, stored):
    assert apply(cli, timeout=60) == 0, cli.err


def test_a_stored_job_can_be_undeleted(cli, stored):
    assert cli("job", "delete", "a", "--yes") == 0, cli.err

    assert cli("job", "undelete", "a") == 0, cli.err
