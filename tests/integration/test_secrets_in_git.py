"""Everbell helps its users to keep their secrets out of Git."""

import os
import subprocess
import sys

import pytest

from everbell.config.agent_file import FILE_NAME, AgentFile, write_agent_file
from support.machines.clone import git
from support.processes import program

pytestmark = pytest.mark.e2e

ADVICE = "add the line `*.everbell*` to .gitignore"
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


@pytest.mark.parametrize("command", ["init", "init folder", "credential init --generate"])
def test_a_command_that_creates_secrets_advises_once(work_tree, command):
    assert messages_of(work_tree, command).count(ADVICE) == 1


@pytest.mark.parametrize("command", ["backup a.db --with-secrets", "secret rekey --leaked --yes"])
def test_a_command_that_copies_secrets_advises_once(work_tree, command):
    messages_of(work_tree, "init")

    assert messages_of(work_tree, command).count(ADVICE) == 1


def test_restoring_secrets_advises(work_tree):
    messages_of(work_tree, "init")
    messages_of(work_tree, "backup a.db --with-secrets")
    (work_tree / ".everbell").unlink()

    assert ADVICE in messages_of(work_tree, "restore a.db --with-secrets --yes")


def test_a_python_program_advises_once(work_tree):
    words = [sys.executable, "-c", PYTHON_PROGRAM]

    result = subprocess.run(words, cwd=work_tree, capture_output=True, text=True, check=True)

    assert result.stderr.count(ADVICE) == 1


def test_storing_an_agents_credential_advises(work_tree, caplog):
    credential = AgentFile(url="http://127.0.0.1", key="key", secret="secret")

    write_agent_file(work_tree / FILE_NAME, credential)

    assert ADVICE in caplog.text


def test_the_advised_line_covers_the_secrets_and_their_copies(work_tree):
    (work_tree / ".gitignore").write_text("*.everbell*\n")

    assert ADVICE not in messages_of(work_tree, "init")
    assert ADVICE not in messages_of(work_tree, "backup a.db --with-secrets")
    assert ADVICE not in messages_of(work_tree, "secret rekey --leaked --yes")


def test_there_is_no_advice_outside_a_work_tree(tmp_path):
    assert ADVICE not in messages_of(tmp_path, "init")


def test_init_and_doctor_work_without_git(work_tree, monkeypatch):
    monkeypatch.setenv("PATH", "/nonexistent")

    assert ADVICE not in messages_of(work_tree, "init")
    assert "readable only by its owner" in report_of_doctor(work_tree)


def test_doctor_reports_secrets_while_git_tracks_them(work_tree):
    node = work_tree / "node"
    messages_of(work_tree, "init node")

    git(node, "add", ".everbell")
    assert f"Git tracks {node}/.everbell" in report_of_doctor(node)

    git(node, "rm", "--cached", ".everbell")
    assert "Git tracks" not in report_of_doctor(node)
