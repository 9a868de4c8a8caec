"""Relative paths keep a link such as ``current``, so that jobs follow the next release.

The process's working directory has no links, so only the shell's ``$PWD`` shows that it was entered
through one. ``use_full_paths`` changes an action in place.
"""

import json
import os

import pytest

from everbell.cli.jobs.full_paths import use_full_paths
from everbell.config.loader import load_settings

AT_HOME = {"kind": "command", "argv": ["true"], "cwd": "~"}
STORED = {"name": "task", "project": "default", "action": AT_HOME, "check": AT_HOME}


def complete_paths(body, stored_job=None):
    use_full_paths(body, stored_job, load_settings(None, os.environ))


@pytest.mark.parametrize("field", ["action", "check"])
@pytest.mark.parametrize(
    ("pwd", "typed", "expected"),
    [
        pytest.param("{root}/current", ".", "current", id="the link is kept"),
        pytest.param("{root}/current", "./later", "current/later", id="also for a missing child"),
        pytest.param("{root}/current", "..", "releases", id="the parent is that of the target"),
        pytest.param("{root}/current", "{root}/releases/1", "releases/1", id="a full path stays"),
        pytest.param("{root}", ".", "releases/1", id="PWD of another directory is ignored"),
        pytest.param("{root}/gone", ".", "releases/1", id="PWD that doesn't exist is ignored"),
        pytest.param(".", ".", "releases/1", id="relative PWD is ignored"),
        pytest.param("", ".", "releases/1", id="empty PWD is ignored"),
    ],
)
def test_paths_start_at_pwd_if_they_name_the_same_file(
    tmp_path, monkeypatch, field, pwd, typed, expected
):
    (tmp_path / "releases/1").mkdir(parents=True)
    (tmp_path / "current").symlink_to("releases/1")
    monkeypatch.chdir(tmp_path / "current")
    monkeypatch.setenv("PWD", pwd.format(root=tmp_path))
    directory = typed.format(root=tmp_path)
    with_directory = {"cwd": directory}
    with_program = {"argv": [f"{directory}/task"]}

    complete_paths({field: with_directory})
    complete_paths({field: with_program}, STORED)

    assert with_directory["cwd"] == str(tmp_path / expected)
    assert with_program["argv"] == [str(tmp_path / expected / "task")]


@pytest.fixture
def home(cli, tmp_path, monkeypatch):
    """The shell has entered the node's directory, `tmp_path`, through the link `home/app`."""
    home = tmp_path / "home"
    home.mkdir()
    (home / "app").symlink_to(tmp_path)
    monkeypatch.setenv("PWD", str(home / "app"))
    return home


@pytest.mark.parametrize(
    ("typed", "path"),
    [
        ("create new --cwd . -- true", "app"),
        ("edit old --cwd . -- true", "app"),
        ("edit old ./task", "app/task"),
    ],
)
def test_a_completed_path_is_printed(cli, home, typed, path):
    (home / "app/task").symlink_to("/bin/true")
    cli("job", "create", "old", "--", "true")

    assert cli(*f"job {typed}".split()) == 0

    assert f"`{home / path}`" in cli.err


def test_a_full_directory_keeps_its_link_under_sudo(cli, home, monkeypatch):
    monkeypatch.delenv("PWD")  # as sudo does

    cli("job", "create", "a", "--json", "--cwd", str(home / "app"), "--", "/bin/true")

    action = json.loads(cli.out)["data"]["action"]
    assert action["cwd"] == str(home / "app")
    assert "stands for" not in cli.err


with_private_and_open_home = pytest.mark.parametrize(
    ("home_mode", "expected"),
    [
        pytest.param(0o700, ".", id="others can't enter home: the link is resolved"),
        pytest.param(0o711, "home/app", id="others can enter home: the link is kept"),
    ],
)


@with_private_and_open_home
def test_a_link_is_kept_only_if_the_given_user_can_follow_it(home, tmp_path, home_mode, expected):
    home.chmod(home_mode)
    action = {"cwd": ".", "user": "nobody"}

    complete_paths({"action": action})

    assert action["cwd"] == str(tmp_path / expected)


@with_private_and_open_home
def test_an_edit_keeps_a_link_only_if_the_jobs_user_can_follow_it(
    home, tmp_path, home_mode, expected
):
    home.chmod(home_mode)
    action = {"cwd": "."}

    stored = {"name": "a", "project": "default", "check": None}
    complete_paths({"action": action}, stored | {"action": {"kind": "command", "user": "nobody"}})

    assert action["cwd"] == str(tmp_path / expected)


@with_private_and_open_home
@pytest.mark.parametrize(("setting", "value"), [("USER", "nobody"), ("PROJECT_UIDS", "60000")])
def test_a_link_is_kept_only_if_the_configured_user_can_follow_it(
    home, tmp_path, monkeypatch, home_mode, expected, setting, value
):
    home.chmod(home_mode)
    monkeypatch.setenv(f"EVERBELL_EXECUTION_{setting}", value)
    action = {"cwd": "."}

    complete_paths({"action": action})

    assert action["cwd"] == str(tmp_path / expected)


def test_a_link_behind_an_acl_is_kept(home, monkeypatch):
    home.chmod(0o710)  # the mode alone keeps others out
    # Not every file system for temporary files has ACLs.
    monkeypatch.setattr(os, "listxattr", lambda _: ["system.posix_acl_access"], raising=False)
    action = {"cwd": ".", "user": "nobody"}

    complete_paths({"action": action})

    assert action["cwd"] == str(home / "app")
