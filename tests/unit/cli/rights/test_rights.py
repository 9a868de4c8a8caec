"""What the command line stores of programs and directories, and how it grants scopes."""

import json
import os
import pwd
import shutil
from pathlib import Path

import pytest

from everbell.domain.errors import MissingInProcess
from everbell.executors.process import users


def action(cli, name, part="action"):
    assert cli("job", "get", name, "--json") == 0
    return json.loads(cli.out)["data"][part]


def test_a_relative_program_is_stored_in_full(ready, tmp_path):
    program = tmp_path / "backup.sh"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    words = ["--check", "./backup.sh -n", "--", "./backup.sh", "--all"]
    assert ready("job", "create", "one", *words) == 0
    assert action(ready, "one")["argv"] == [str(program), "--all"]
    assert action(ready, "one", "check")["argv"] == [str(program), "-n"]
    # Inside of a directory that is named, it belongs to that directory.
    assert ready("job", "create", "two", "--cwd", ".", "--", "./backup.sh") == 0
    assert action(ready, "two")["argv"] == ["./backup.sh"]
    assert action(ready, "two")["cwd"] == os.getcwd()
    assert ready("job", "edit", "two", "--", "./backup.sh", "-v") == 0
    assert action(ready, "two")["argv"] == ["./backup.sh", "-v"]
    assert ready("job", "edit", "one", "--", "./backup.sh", "-v") == 0
    assert action(ready, "one")["argv"] == [str(program), "-v"]


def test_a_relative_path_that_the_job_would_not_find_is_reported(ready):
    Path("report.py").write_text("")
    assert ready("job", "create", "one", "--", "python3", "report.py") == 0
    assert "so `report.py` has none of your files" in ready.err
    assert "with --cwd .\n" in ready.err
    assert ready("job", "create", "two", "--cwd", ".", "--", "python3", "report.py") == 0
    assert "empty directory" not in ready.err


def test_scopes_are_granted_by_name(ready, monkeypatch):
    assert ready("project", "create", "beta") == 0
    words = ["--project", "beta", "--scope", "write"]
    assert ready("credential", "create", "--name", "ci", *words) == 0
    assert ready("credential", "grant", "ci", "read", "run") == 0
    assert "read run write" in " ".join(ready.out.replace(",", " ").split())
    assert ready("credential", "grant", "ci", "exec") == 6
    assert "execution.project_uids" in ready.err
    monkeypatch.setenv("EVERBELL_EXECUTION_PROJECT_UIDS", "1900000000")
    assert ready("credential", "grant", "ci", "exec") == 0


def test_the_configuration_is_its_owners(ready):
    mode = Path("everbell.toml").stat().st_mode
    assert mode & 0o077 == 0


def test_jobs_from_a_crontab_keep_their_user(ready, monkeypatch):
    """The commands of root's crontab need its rights, whatever user other jobs run as."""
    me = pwd.getpwuid(os.getuid()).pw_name
    Path("mine").write_text("0 1 * * * before\n")
    assert ready("import", "crontab", "mine") == 0
    assert action(ready, "before")["user"] is None, "commands run as the user of the node"
    monkeypatch.setenv("EVERBELL_EXECUTION_USER", "nobody")
    for words, user in ((), me), (("--as-node",), None):
        name = f"after-{len(words)}"
        Path(name).write_text(f"0 1 * * * {name}\n")
        assert ready("import", "crontab", name, *words) == 0
        said = f"run as {me}, like the crontab; with --as-node, they run as nobody" in ready.err
        assert (action(ready, name)["user"], said) == (user, user is not None)


@pytest.mark.requires("root")
def test_a_crontab_belongs_to_the_owner_of_its_file(ready):
    """`sudo -u everbell everbell import crontab FILE` with a file that root has written."""
    Path("mine").write_text("0 1 * * * true\n")
    shutil.chown("mine", "daemon")
    assert ready("import", "crontab", "mine") == 0, ready.err
    assert "jobs run as daemon" in ready.err
    assert action(ready, "true")["user"] == "daemon"


def test_the_command_line_needs_no_right_to_change_the_user(ready, monkeypatch):
    """As the node's user it stores jobs; the service manager gives the right to the node alone."""

    def refuse(who):
        raise MissingInProcess(f"this node may not run processes as {who}", hint="run it as root")

    monkeypatch.setattr(users, "check_may_change_user", refuse)
    monkeypatch.setenv("EVERBELL_EXECUTION_USER", "nobody")
    assert ready("job", "create", "one", "--", "true") == 0, ready.err
    assert ready("job", "create", "two", "--user", "daemon", "--", "true") == 0, ready.err


@pytest.mark.parametrize(("user", "warns"), [("web", True), ("root", False), ("everbell", False)])
def test_an_import_warns_if_the_node_can_not_switch_users(ready, monkeypatch, user, warns):
    monkeypatch.setattr("everbell.bootstrap.storage.user_labels", lambda _: (f"user={user}",))
    Path("mine").write_text("0 1 * * * true\n")
    assert ready("import", "crontab", "mine") == 0
    assert ("can't switch users, so they will fail" in ready.err) == warns
