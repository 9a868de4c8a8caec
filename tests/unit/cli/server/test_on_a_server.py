"""Commands on a machine with a service: they find it, and say what is missing."""

import shutil
from pathlib import Path

import pytest

from everbell.config import service


@pytest.fixture
def installed(bare_cli, installation, tmp_path, monkeypatch):
    """The command line in an empty directory, on a machine with a service."""
    monkeypatch.setattr(service, "HOME", shutil.copytree(installation, tmp_path / "service"))
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    return bare_cli


def test_commands_find_the_service_unless_the_directory_has_a_node(installed):
    assert installed("job", "create", "theirs", "--", "true") == 0
    assert list(Path().iterdir()) == []
    assert installed("init") == 0
    assert installed("job", "list", "-o", "name") == 0
    assert installed.out == ""


def test_commands_that_replace_files_leave_the_service_alone(installed):
    before = (service.HOME / ".everbell").read_bytes()
    assert installed("backup", "../copy.db") == 0
    assert installed("restore", "../copy.db", "--yes") != 0
    assert installed("credential", "init", "--generate", "--force", "--yes") == 0
    assert (service.HOME / ".everbell").read_bytes() == before


def test_without_a_service_the_hint_names_the_ways_to_a_node(bare_cli):
    assert bare_cli("status") == 2
    assert "EVERBELL_CONFIG" in bare_cli.err


def test_storing_jobs_without_a_node_says_so(cli):
    assert cli("job", "create", "a", "--every", "1m", "--", "true") == 0
    assert "no node is running" in cli.err
    Path("crontab").write_text("0 1 * * * true\n")
    assert cli("import", "crontab", "crontab") == 0
    assert "no node is running" in cli.err


def test_the_only_hold_is_released_without_its_id(cli):
    release = ("hold", "release", "--missed", "skip")
    assert cli("hold", "all") == 0
    assert cli("hold", "project", "default") == 0
    assert cli(*release) == 2
    assert "there are 2 holds" in cli.err
    assert cli(*release, "1") == 0
    assert cli(*release) == 0
    assert "hold 2 released" in cli.err
    assert cli(*release) == 2
    assert "nothing is on hold" in cli.err
