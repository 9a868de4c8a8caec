"""Everbell never uses another database without naming the one that it leaves behind."""

import asyncio
import os
import re
import shlex
import shutil
from pathlib import Path

import pytest

from everbell.bootstrap.storage import open_connections
from everbell.config.loader import load_settings
from everbell.config.secrets import require_secrets
from everbell.stores.sqlite.presence import Presence

VARIABLE = "EVERBELL_DATABASE_URL"
OTHER = "sqlite:///other.db"


@pytest.fixture
def used(cli):
    assert cli("job", "create", "invoice", "--every", "1h", "--", "true") == 0
    return cli


def start_node(url=None, **overrides):
    """Open the database as every kind of node does."""
    env = {**os.environ, VARIABLE: url} if url else os.environ
    loaded = load_settings(None, env, overrides)

    async def start():
        async with open_connections(loaded, require_secrets(".", env), create=True):
            pass

    asyncio.run(start())


def test_the_hint_after_a_changed_setting_moves_the_jobs(used, monkeypatch, caplog):
    monkeypatch.setenv(VARIABLE, OTHER)
    assert used("doctor") == 1
    assert "migrate" in used.out
    assert used("job", "list") != 0

    assert used(*shlex.split(re.search("`everbell (.*?)`", used.err)[1])) == 0

    start_node()
    assert used("job", "get", "invoice") == 0
    assert "weren't moved" not in caplog.text


def test_a_node_warns_once_and_doctor_advises_no_move_into_its_data(used, monkeypatch, caplog):
    monkeypatch.setenv(VARIABLE, OTHER)
    start_node()
    start_node()

    assert caplog.text.count("everbell.db weren't moved") == 1
    used("doctor")
    assert "everbell.db weren't moved" in used.out
    assert "migrate" not in used.out


@pytest.mark.parametrize(
    "line",
    ["job disable invoice", "job list", "backup copy", "compact", "migrate --to sqlite:///x"],
)
def test_a_command_without_the_nodes_variable_is_refused(used, line):
    start_node(OTHER)

    assert used(*line.split()) != 0
    assert f"last used {OTHER}" in used.err


@pytest.mark.parametrize("reason", ["no record", "damaged record", "named", "open", "returned"])
def test_a_command_is_not_refused(used, monkeypatch, reason):
    start_node(OTHER)
    presence = Presence("everbell.db")
    {
        "no record": Path(".everbell-database").unlink,
        "damaged record": lambda: Path(".everbell-database").write_bytes(b"\xff{"),
        "named": lambda: monkeypatch.setenv(VARIABLE, "sqlite:///everbell.db"),
        "open": lambda: presence.hold("node"),
        "returned": start_node,
    }[reason]()

    assert used("job", "disable", "invoice") == 0
    presence.close()


@pytest.mark.parametrize("line", [f"migrate --from {OTHER}", "restore copy --yes"])
def test_commands_work_after_the_data_has_returned_to_the_default_file(used, line):
    assert used("backup", "copy") == 0
    assert used("migrate", "--to", OTHER) == 0
    start_node(OTHER)
    Path("everbell.db").unlink()

    assert used(*line.split()) == 0
    assert used("job", "get", "invoice") == 0


def test_the_same_data_at_another_address_leaves_nothing_behind(used, caplog):
    shutil.copy("everbell.db", "other.db")

    start_node(OTHER)

    assert not caplog.text


def test_a_program_with_only_a_key_names_the_file_that_it_creates(bare_cli, monkeypatch, caplog):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", "k" * 64)

    start_node()
    start_node()

    assert caplog.text.count(str(Path("everbell.db").resolve())) == 1
    assert not Path(".everbell-database").exists()


def test_a_drill_of_a_restore_leaves_the_real_database_usable(used, monkeypatch):
    assert used("backup", "copy") == 0
    with monkeypatch.context() as drill:
        drill.setenv(VARIABLE, OTHER)
        assert used("restore", "copy", "--yes") == 0

    assert used("job", "get", "invoice") == 0


@pytest.mark.parametrize("line", ["job get invoice", "backup copy"])
def test_a_program_with_its_own_file_leaves_the_default_file_usable(used, line):
    start_node()
    start_node(**{"database.url": OTHER})

    assert used(*line.split()) == 0


def test_a_copy_that_is_named_in_code_replaces_the_default_file(used):
    shutil.copy("everbell.db", "other.db")
    start_node(**{"database.url": OTHER})

    assert used("backup", "copy") != 0
    assert f"last used {OTHER}" in used.err


@pytest.mark.parametrize("line", ["job disable invoice", "backup copy", "compact"])
def test_the_record_of_a_deleted_file_only_warns(used, line):
    start_node(OTHER)
    Path("other.db").unlink()

    assert used(*line.split()) == 0
    assert used.err.count(f"warning: the node here last used {OTHER}") == 1


@pytest.mark.parametrize("is_deleted", [False, True])
def test_deleting_the_named_record_ends_the_refusal_or_warning(used, is_deleted):
    start_node(OTHER)
    if is_deleted:
        Path("other.db").unlink()
    used("job", "list")

    Path(re.search(r"delete (\S*\.everbell-database)", used.err)[1]).unlink()

    assert used("job", "list") == 0
    assert "last used" not in used.err
