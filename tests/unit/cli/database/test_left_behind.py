"""Everbell never uses another database without naming the one that it leaves behind.

The default file ``everbell.db`` has the job ``invoice``. A node that starts on another database
notes that in ``RECORD``. A command that names no database is then refused, because it would work on
the default file, which the node doesn't use.
"""

import asyncio
import os
import re
import shlex
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from everbell.bootstrap.node_storage import open_connections
from everbell.cli.messages import EXIT_FAILED
from everbell.config.loader import load_settings
from everbell.config.secrets import require_secrets
from everbell.stores.sqlite.presence import Presence

URL_VARIABLE = "EVERBELL_DATABASE_URL"
OTHER = "sqlite:///other.db"
RECORD = Path(".everbell-database")


@pytest.fixture
def cli(cli):
    """The command line, with the job ``invoice`` in the default file."""
    assert cli("job", "create", "invoice", "--every", "1h", "--", "true") == 0
    return cli


def start_node(url=None, *, url_in_code=None):
    """Open and close the database as a node does. Only this node gets ``url`` as its variable."""
    env = {**os.environ, URL_VARIABLE: url} if url else os.environ
    overrides = {"database.url": url_in_code} if url_in_code else {}
    loaded = load_settings(None, env, overrides)

    async def start():
        async with open_connections(loaded, require_secrets(".", env), create=True):
            pass

    asyncio.run(start())


def test_the_hint_after_a_changed_setting_moves_the_jobs(cli, monkeypatch, caplog):
    monkeypatch.setenv(URL_VARIABLE, OTHER)

    # `doctor` advises a move, and another command fails with a hint.
    assert cli("doctor") == EXIT_FAILED
    assert "migrate" in cli.out
    assert cli("job", "list") != 0
    hinted_command = re.search("`everbell (.*?)`", cli.err)[1]

    # After the hinted command, the new database has the job, and a node doesn't warn.
    assert cli(*shlex.split(hinted_command)) == 0
    start_node()
    assert cli("job", "get", "invoice") == 0
    assert "weren't moved" not in caplog.text


def test_a_node_warns_once_and_doctor_advises_no_move_into_its_data(cli, monkeypatch, caplog):
    monkeypatch.setenv(URL_VARIABLE, OTHER)

    start_node()
    start_node()
    assert caplog.text.count("everbell.db weren't moved") == 1

    cli("doctor")
    assert "everbell.db weren't moved" in cli.out
    assert "migrate" not in cli.out


@pytest.mark.parametrize(
    "line",
    ["job disable invoice", "job list", "backup copy", "compact", "migrate --to sqlite:///x"],
)
def test_a_command_without_the_nodes_variable_is_refused(cli, line):
    start_node(OTHER)

    assert cli(*line.split()) != 0
    assert f"last used {OTHER}" in cli.err


def test_a_command_works_if_the_record_is_missing(cli):
    start_node(OTHER)
    RECORD.unlink()

    assert cli("job", "disable", "invoice") == 0


def test_a_command_works_if_the_record_is_damaged(cli):
    start_node(OTHER)
    RECORD.write_bytes(b"\xff{")

    assert cli("job", "disable", "invoice") == 0


def test_a_command_works_if_its_variable_names_the_default_file(cli, monkeypatch):
    start_node(OTHER)
    monkeypatch.setenv(URL_VARIABLE, "sqlite:///everbell.db")

    assert cli("job", "disable", "invoice") == 0


def test_a_command_works_while_a_node_is_running_on_the_default_file(cli):
    start_node(OTHER)

    with closing(Presence("everbell.db")) as presence:
        presence.hold("node")  # the lock that a running node has
        assert cli("job", "disable", "invoice") == 0


def test_a_command_works_after_the_node_has_returned_to_the_default_file(cli):
    start_node(OTHER)
    start_node()

    assert cli("job", "disable", "invoice") == 0


@pytest.mark.parametrize("line", [f"migrate --from {OTHER}", "restore copy --yes"])
def test_commands_work_after_the_data_has_returned_to_the_default_file(cli, line):
    assert cli("backup", "copy") == 0
    assert cli("migrate", "--to", OTHER) == 0
    start_node(OTHER)
    Path("everbell.db").unlink()

    assert cli(*line.split()) == 0

    assert cli("job", "get", "invoice") == 0


def test_the_same_data_at_another_address_leaves_nothing_behind(cli, caplog):
    shutil.copy("everbell.db", "other.db")

    start_node(OTHER)

    assert not caplog.text


def test_a_program_with_only_a_key_names_the_file_that_it_creates(bare_cli, monkeypatch, caplog):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", "k" * 64)
    created_file = str(Path("everbell.db").resolve())

    start_node()
    start_node()

    assert caplog.text.count(created_file) == 1
    assert not RECORD.exists()


def test_a_drill_of_a_restore_leaves_the_real_database_usable(cli, monkeypatch):
    assert cli("backup", "copy") == 0

    with monkeypatch.context() as drill:
        drill.setenv(URL_VARIABLE, OTHER)
        assert cli("restore", "copy", "--yes") == 0

    assert cli("job", "get", "invoice") == 0


@pytest.mark.parametrize("line", ["job get invoice", "backup copy"])
def test_a_program_with_its_own_file_leaves_the_default_file_usable(cli, line):
    """The two files have different data, so they belong to two programs in one directory."""
    start_node()
    start_node(url_in_code=OTHER)

    assert cli(*line.split()) == 0


def test_a_program_that_names_a_copy_of_the_default_file_gets_commands_refused(cli):
    """The two files have the same data, so one program has moved, and left the default file."""
    shutil.copy("everbell.db", "other.db")
    start_node(url_in_code=OTHER)

    assert cli("backup", "copy") != 0
    assert f"last used {OTHER}" in cli.err


@pytest.mark.parametrize("line", ["job disable invoice", "backup copy", "compact"])
def test_the_record_of_a_deleted_file_only_warns(cli, line):
    start_node(OTHER)
    Path("other.db").unlink()

    assert cli(*line.split()) == 0
    assert cli.err.count(f"warning: the node here last used {OTHER}") == 1


def delete_the_record_as_advised(cli):
    """Run a command, and delete the file that its message names."""
    cli("job", "list")
    named_record = re.search(r"delete (\S*\.everbell-database)", cli.err)[1]
    Path(named_record).unlink()


def test_deleting_the_named_record_ends_the_refusal(cli):
    start_node(OTHER)

    delete_the_record_as_advised(cli)

    assert cli("job", "list") == 0
    assert "last used" not in cli.err


def test_deleting_the_named_record_ends_the_warning_about_a_deleted_file(cli):
    start_node(OTHER)
    Path("other.db").unlink()

    delete_the_record_as_advised(cli)

    assert cli("job", "list") == 0
    assert "last used" not in cli.err
