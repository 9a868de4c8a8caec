"""A restore beside its original gives a copy, on which no node starts until it is activated."""

import asyncio
import os
import re
import shlex
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from everbell.bootstrap.node_storage import open_connections
from everbell.cli.messages import EXIT_USAGE
from everbell.config.loader import load_settings
from everbell.config.secrets import require_secrets
from everbell.domain.errors import ConfigError, StoreUnavailable

pytestmark = pytest.mark.slow


def can_start():
    """Return whether a node gets its database here. Every kind of node opens it in this way."""

    async def open_for_node():
        async with open_connections(load_settings(None, os.environ), require_secrets(".")):
            pass

    try:
        asyncio.run(open_for_node())
    except ConfigError as error:
        if "restored copy" not in error.message:
            raise
        return False
    return True


@pytest.fixture
def original(cli, tmp_path):
    """Make a backup, and return the URL of its original."""
    assert cli("job", "create", "report", "--every", "1h", "--", "true") == 0
    assert cli("backup", "saved.db", "--with-secrets") == 0
    return f"sqlite:///{tmp_path}/everbell.db"


@pytest.fixture
def restore_elsewhere(cli, original, tmp_path, monkeypatch):
    """Change to an empty directory, and return a function that restores the backup there."""
    (tmp_path / "trial").mkdir()
    monkeypatch.chdir(tmp_path / "trial")
    return lambda *options: cli("restore", "../saved.db", "--with-secrets", "--yes", *options)


def test_a_restore_into_an_empty_directory_gives_a_copy(restore_elsewhere):
    assert restore_elsewhere() == 0
    assert not can_start()


def test_a_second_trial_gives_a_copy_too(restore_elsewhere):
    assert restore_elsewhere() == 0
    assert restore_elsewhere() == 0
    assert not can_start()


def test_a_trial_after_init_gives_a_copy(cli, restore_elsewhere):
    assert cli("init") == 0
    assert restore_elsewhere() == 0
    assert not can_start()


def test_an_empty_file_is_not_a_damaged_database(restore_elsewhere):
    Path("everbell.db").touch()
    assert restore_elsewhere() == 0
    assert not can_start()


@pytest.mark.usefixtures("original")
def test_nodes_start_after_a_restore_over_its_own_database(cli):
    assert cli("restore", "saved.db", "--yes") == 0
    assert can_start()


@pytest.mark.usefixtures("original")
def test_nodes_start_after_a_restore_over_a_damaged_database(cli):
    Path("everbell.db").write_text("damaged" * 1000)
    assert cli("restore", "saved.db", "--yes") == 0
    assert "no revocation can be carried over" in cli.err
    assert can_start()


def test_one_command_restores_and_activates(restore_elsewhere):
    assert restore_elsewhere("--activate") == 0
    assert can_start()


def test_activating_twice_is_harmless_and_audited(cli, restore_elsewhere):
    assert restore_elsewhere() == 0

    assert cli("restore", "--activate") == 0
    assert cli("restore", "--activate") == 0

    assert can_start()
    with closing(sqlite3.connect("everbell.db")) as db:
        entries = db.execute("SELECT what FROM audit WHERE kind = 'database'").fetchall()
    assert entries == [("database.activate",)] * 2


def test_a_dry_run_activates_nothing(cli, restore_elsewhere):
    assert restore_elsewhere() == 0
    assert cli("restore", "--activate", "--dry-run") == 0
    assert not can_start()


@pytest.mark.parametrize("command", ["status", "doctor"])
def test_a_command_says_that_it_is_a_copy(cli, restore_elsewhere, command):
    assert restore_elsewhere() == 0

    cli(command)

    [advice] = re.findall(r"`everbell (restore [^`]+)`", cli.out + cli.err)
    assert cli(*shlex.split(advice)) == 0
    assert can_start()


def test_a_copy_can_be_read(cli, restore_elsewhere):
    assert restore_elsewhere() == 0
    assert cli("job", "list") == 0
    assert "report" in cli.out


def test_the_backup_of_a_copy_is_a_copy(cli, restore_elsewhere):
    assert restore_elsewhere() == 0
    assert cli("backup", "second.db") == 0
    shutil.move("second.db", "everbell.db")
    assert not can_start()


def test_the_backup_of_a_copy_can_replace_the_original(cli, restore_elsewhere, monkeypatch):
    assert restore_elsewhere() == 0
    assert cli("backup", "second.db") == 0
    monkeypatch.chdir("..")
    assert cli("restore", "trial/second.db", "--yes") == 0
    assert can_start()


def test_replaces_activates(original, restore_elsewhere):
    assert restore_elsewhere("--replaces", original) == 0
    assert can_start()


@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("sqlite:///missing.db", "can't be read"),
        ("sqlite:///../trial/everbell.db", "the restored database itself"),
        ("sqlite:///other/everbell.db", "another installation"),
        ("mysql://me:swordfish@127.0.0.1/jobs", "is not supported"),
    ],
)
def test_replaces_refuses_any_other_database(cli, restore_elsewhere, monkeypatch, url, problem):
    assert restore_elsewhere() == 0
    Path("other").mkdir()
    with monkeypatch.context() as elsewhere:
        elsewhere.chdir("other")
        assert cli("init") == 0

    assert cli("restore", "--activate", "--replaces", url) == EXIT_USAGE

    assert problem in cli.err
    assert "swordfish" not in cli.err
    assert not can_start()


@pytest.mark.usefixtures("original")
@pytest.mark.parametrize("step", ["read", "carry_over"])
def test_a_failure_to_carry_over_replaces_nothing(cli, monkeypatch, step):
    async def fail(*_args, **_named):
        message = "the disk is full"
        raise StoreUnavailable(message)

    assert cli("job", "create", "later", "--", "true") == 0
    monkeypatch.setattr(f"everbell.usecases.database.revocations.{step}", fail)

    assert cli("restore", "saved.db", "--yes") != 0

    assert cli("job", "get", "later") == 0
