"""Everbell helps its users to keep their secrets out of Git."""

import os
import shutil
import subprocess
import sys

import pytest

from everbell.config.agent_file import FILE_NAME, AgentFile, write_agent_file
from support.machines.clone import git
from support.processes import program

pytestmark = pytest.mark.e2e

ADVICE = "add the line `*.everbell*` to .gitignore"
CREDENTIAL = AgentFile(url="http://127.0.0.1", key="key", secret="secret")
PYTHON_PROGRAM = """
import asyncio
from everbell import Everbell

async def main():
    async with Everbell("shop").running():
        pass

asyncio.run(main())
"""


@pytest.fixture
def work_tree(tmp_path, monkeypatch):
    monkeypatch.setenv("EVERBELL_SERVER_PORT", "0")
    git(tmp_path, "init", "--quiet")
    git(tmp_path, "config", "core.excludesFile", os.devnull)  # not the rules of this user
    return tmp_path


def messages_of(directory, command):
    result = program.run(command.split(), directory, dict(os.environ))
    assert result.returncode == 0, result.stderr
    return result.stderr


def report_of_doctor(directory):
    return program.run(["doctor"], directory, dict(os.environ)).stdout


def staged_keys(directory):
    """Run `git add -A`, and return the staged files that have a key."""
    git(directory, "add", "-A")
    words = ["git", "grep", "--cached", "-lE", '"(secret_key|secret)":']
    return subprocess.run(words, cwd=directory, capture_output=True, check=False).stdout.split()


@pytest.mark.parametrize("command", ["init", "init folder", "credential init --generate"])
def test_git_ignores_new_secrets(work_tree, command):
    assert ADVICE not in messages_of(work_tree, command)

    assert staged_keys(work_tree) == []
    assert not list(work_tree.rglob(".gitignore"))


@pytest.mark.parametrize("command", ["backup a.db --with-secrets", "secret rekey --leaked --yes"])
def test_git_ignores_a_copy_of_the_secrets(work_tree, command):
    messages_of(work_tree, "init")

    messages_of(work_tree, command)

    assert staged_keys(work_tree) == []


def test_git_ignores_restored_secrets(work_tree):
    messages_of(work_tree, "init")
    messages_of(work_tree, "backup a.db --with-secrets")
    (work_tree / ".everbell").unlink()
    (work_tree / ".git/info/exclude").write_text("")

    messages_of(work_tree, "restore a.db --with-secrets --yes")

    assert staged_keys(work_tree) == []


def test_git_ignores_the_keys_of_a_python_program(work_tree):
    subprocess.run([sys.executable, "-c", PYTHON_PROGRAM], cwd=work_tree, check=True)

    assert staged_keys(work_tree) == []


@pytest.mark.parametrize("name", [FILE_NAME, f"{FILE_NAME}.new"])  # a failed join leaves the second
def test_git_ignores_an_agents_credential(work_tree, name):
    write_agent_file(work_tree / name, CREDENTIAL)

    assert staged_keys(work_tree) == []


def test_git_ignores_a_key_in_a_linked_work_tree(work_tree):
    author = ("-c", "user.name=a", "-c", "user.email=a@example.com")
    git(work_tree, *author, "commit", "--allow-empty", "-m", "Start")
    git(work_tree, "worktree", "add", "linked")

    write_agent_file(work_tree / "linked" / FILE_NAME, CREDENTIAL)

    assert staged_keys(work_tree / "linked") == []


def test_the_users_own_rules_and_files_are_not_affected(work_tree):
    (work_tree / ".git/info/exclude").write_text("private")  # without a line end
    (work_tree / "private").write_text('"secret": 1')
    (work_tree / "jobs.everbell.json").write_text('"secret": 2')

    write_agent_file(work_tree / FILE_NAME, CREDENTIAL)

    assert staged_keys(work_tree) == [b"jobs.everbell.json"]


def test_there_is_advice_if_the_list_of_the_repository_cannot_be_written(work_tree, caplog):
    shutil.rmtree(work_tree / ".git/info")
    (work_tree / ".git/info").touch()

    write_agent_file(work_tree / FILE_NAME, CREDENTIAL)

    assert caplog.text.count(ADVICE) == 1


def test_there_is_no_advice_outside_a_work_tree(tmp_path):
    assert ADVICE not in messages_of(tmp_path, "init")


def test_init_and_doctor_work_without_git(work_tree, monkeypatch):
    monkeypatch.setenv("PATH", "/nonexistent")

    assert ADVICE not in messages_of(work_tree, "init")
    assert "readable only by its owner" in report_of_doctor(work_tree)


def test_doctor_reports_secrets_while_git_tracks_them(work_tree):
    node = work_tree / "node"
    messages_of(work_tree, "init node")

    git(node, "add", "--force", ".everbell")
    assert f"Git tracks {node}/.everbell" in report_of_doctor(node)

    git(node, "rm", "--cached", ".everbell")
    assert "Git tracks" not in report_of_doctor(node)
