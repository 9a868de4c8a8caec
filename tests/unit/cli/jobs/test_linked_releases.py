"""Relative paths keep a link such as ``current``, so that jobs follow the next release."""

import json
import os

import pytest

from everbell.cli.jobs.full_paths import use_full_paths
from everbell.config.loader import load_settings


@pytest.mark.parametrize("field", ["action", "check"])
@pytest.mark.parametrize(
    ("pwd", "typed", "expected"),
    [
        ("{root}/current", ".", "current"),
        ("{root}/current", "./later", "current/later"),
        ("{root}/current", "..", "releases"),
        ("{root}/current", "{root}/releases/1", "releases/1"),
        ("{root}", ".", "releases/1"),
        ("{root}/gone", ".", "releases/1"),
        (".", ".", "releases/1"),
        ("", ".", "releases/1"),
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

    use_full_paths({field: with_directory}, {}, load_settings(None, os.environ))
    use_full_paths({field: with_program}, {}, load_settings(None, os.environ))

    assert with_directory["cwd"] == str(tmp_path / expected)
    assert with_program["argv"] == [str(tmp_path / expected / "task")]


@pytest.fixture
def home(cli, tmp_path, monkeypatch):
    """A directory with the link through which the shell has entered the node's directory."""
    home = tmp_path / "home"
    home.mkdir()
    (home / "app").symlink_to(tmp_path)
    monkeypatch.setenv("PWD", str(home / "app"))
    return home


@pytest.mark.parametrize("verb", ["create new", "edit old"])
@pytest.mark.parametrize(("typed", "path"), [("--cwd . -- true", "app"), ("./task", "app/task")])
def test_a_completed_path_is_printed(cli, home, verb, typed, path):
    (home / "app/task").symlink_to("/bin/true")
    cli("job", "create", "old", "--", "true")

    assert cli(*f"job {verb} {typed}".split()) == 0

    assert f"`{home / path}`" in cli.err


def test_a_full_directory_keeps_its_link_under_sudo(cli, home, monkeypatch):
    monkeypatch.delenv("PWD")

    cli("job", "create", "a", "--json", "--cwd", str(home / "app"), "--", "/bin/true")

    assert json.loads(cli.out)["data"]["action"]["cwd"] == str(home / "app")
    assert "stands for" not in cli.err


@pytest.mark.parametrize(("mode", "expected"), [(0o700, "."), (0o711, "home/app")])
@pytest.mark.parametrize("user_from", ["option", "job", "USER=nobody", "PROJECT_UIDS=60000"])
def test_a_link_is_kept_only_if_the_user_can_follow_it(
    home, tmp_path, monkeypatch, mode, expected, user_from
):
    home.chmod(mode)
    action = {"cwd": ".", "user": "nobody"} if user_from == "option" else {"cwd": "."}
    stored = {"action": {"kind": "command", "user": "nobody"}} if user_from == "job" else {}
    if "=" in user_from:
        monkeypatch.setenv(*f"EVERBELL_EXECUTION_{user_from}".split("="))

    use_full_paths({"action": action}, stored, load_settings(None, os.environ))

    assert action["cwd"] == str(tmp_path / expected)


def test_a_link_behind_an_acl_is_kept(home, monkeypatch):
    home.chmod(0o710)
    # Not every file system for temporary files has ACLs.
    monkeypatch.setattr(os, "listxattr", lambda _: ["system.posix_acl_access"], raising=False)
    action = {"cwd": ".", "user": "nobody"}

    use_full_paths({"action": action}, {}, load_settings(None, os.environ))

    assert action["cwd"] == str(home / "app")
