"""What the command line stores of programs and directories, and how it grants scopes."""

import json
import os
import pwd
import shutil
from pathlib import Path

import pytest

from everbell.domain.errors import MissingInProcess


def action(cli, name, part="action"):
    assert cli("job", "get", name, "--json") == 0
    return json.loads(cli.out)["data"][part]


def test_a_relative_program_is_stored_in_full(cli, tmp_path):
    program = tmp_path / "backup.sh"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    words = ["--check", "./backup.sh -n", "--", "./backup.sh", "--all"]
    assert cli("job", "create", "one", *words) == 0
    assert action(cli, "one")["argv"] == [str(program), "--all"]
    assert action(cli, "one", "check")["argv"] == [str(program), "-n"]
    # Inside of a directory that is named, it belongs to that directory.
    assert cli("job", "create", "two", "--cwd", ".", "--", "./backup.sh") == 0
    assert action(cli, "two")["argv"] == ["./backup.sh"]
    assert action(cli, "two")["cwd"] == os.getcwd()
    assert cli("job", "edit", "two", "--", "./backup.sh", "-v") == 0
    assert action(cli, "two")["argv"] == ["./backup.sh", "-v"]
    assert cli("job", "edit", "one", "--", "./backup.sh", "-v") == 0
    assert action(cli, "one")["argv"] == [str(program), "-v"]


def test_a_relative_path_that_the_job_would_not_find_is_reported(cli):
    Path("report.py").write_text("")
    assert cli("job", "create", "one", "--", "python3", "report.py") == 0
    assert "won't find your files at `report.py`" in cli.err
    assert cli("job", "create", "two", "--cwd", ".", "--", "python3", "report.py") == 0
    assert "empty directory" not in cli.err


def test_scopes_are_granted_by_name(cli, monkeypatch):
    assert cli("project", "create", "beta") == 0
    words = ["--project", "beta", "--scope", "write"]
    assert cli("credential", "create", "--name", "ci", *words) == 0
    assert cli("credential", "grant", "ci", "read", "run") == 0
    assert "read run write" in " ".join(cli.out.replace(",", " ").split())
    assert cli("credential", "grant", "ci", "exec") == 6
    assert "execution.project_uids" in cli.err
    monkeypatch.setenv("EVERBELL_EXECUTION_PROJECT_UIDS", "1900000000")
    assert cli("credential", "grant", "ci", "exec") == 0


def test_the_configuration_is_its_owners(cli):
    mode = Path("everbell.toml").stat().st_mode
    assert mode & 0o077 == 0


def test_jobs_from_a_crontab_keep_their_user(cli, monkeypatch):
    """The commands of root's crontab need its rights, whatever user other jobs run as."""
    me = pwd.getpwuid(os.getuid()).pw_name
    Path("mine").write_text("0 1 * * * before\n")
    assert cli("import", "crontab", "mine") == 0
    assert action(cli, "before")["user"] is None, "commands run as the user of the node"
    monkeypatch.setenv("EVERBELL_EXECUTION_USER", "nobody")
    for words, user in ((), me), (("--as-node",), None):
        name = f"after-{len(words)}"
        Path(name).write_text(f"0 1 * * * {name}\n")
        assert cli("import", "crontab", name, *words) == 0
        said = f"run as {me}, like the crontab; with --as-node, they run as nobody" in cli.err
        assert action(cli, name)["user"] == user
        assert said == (user is not None)


@pytest.mark.requires("root")
def test_a_crontab_belongs_to_the_owner_of_its_file(cli):
    """`sudo -u everbell everbell import crontab FILE` with a file that root has written."""
    Path("mine").write_text("0 1 * * * true\n")
    shutil.chown("mine", "daemon")
    assert cli("import", "crontab", "mine") == 0, cli.err
    assert "jobs run as daemon" in cli.err
    assert action(cli, "true")["user"] == "daemon"


def test_the_command_line_needs_no_right_to_change_the_user(cli, monkeypatch):
    """As the node's user it stores jobs; the service manager gives the right to the node alone."""

    def refuse(who):
        raise MissingInProcess(f"this node may not run processes as {who}", hint="run it as root")

    monkeypatch.setattr("everbell.bootstrap.assembly.check_may_change_user", refuse)
    monkeypatch.setenv("EVERBELL_EXECUTION_USER", "nobody")
    assert cli("job", "create", "one", "--", "true") == 0, cli.err
    assert cli("job", "create", "two", "--user", "daemon", "--", "true") == 0, cli.err


@pytest.mark.parametrize(("user", "warns"), [("web", True), ("root", False), ("everbell", False)])
def test_an_import_warns_if_the_node_can_not_switch_users(cli, monkeypatch, user, warns):
    monkeypatch.setattr("everbell.bootstrap.storage.user_labels", lambda _: (f"user={user}",))
    Path("mine").write_text("0 1 * * * true\n")
    assert cli("import", "crontab", "mine") == 0
    assert ("can't switch users, so they will fail" in cli.err) == warns
