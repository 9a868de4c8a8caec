"""A command that begins with a word that only a shell knows is pointed to what works."""

import json
import re
import shlex
import subprocess

import pytest

from everbell.config.schema import Execution
from everbell.domain.errors import RefusedError
from everbell.domain.jobs.actions import CommandAction
from everbell.executors.process.programs import check_command

COMMANDS = [
    ("cd /tmp", "--cwd"),
    ("source /etc/profile", "bash -c"),
    (". /etc/profile", "sh -c"),
    ("export A=1", "--env"),
    ("ulimit -n 100", "sh -c"),
    ("RAILS_ENV=production true", "--env"),
    ("PATH=/usr/bin true", "--env"),
]


def node_hint(*argv):
    with pytest.raises(RefusedError) as refusal:
        check_command(Execution(), CommandAction(argv=argv))
    return refusal.value.hint


@pytest.mark.parametrize(("command", "advice"), COMMANDS)
def test_a_new_job_gets_the_advice(cli, command, advice):
    cli("job", "create", "a", "--", *command.split())

    assert cli.err.count(advice) == 1
    assert "node finds it" not in cli.err


def test_an_edited_job_gets_the_advice(cli):
    cli("job", "create", "a", "--", "true")

    cli("job", "edit", "a", "--", "cd", "/tmp")

    assert "--cwd" in cli.err


@pytest.mark.parametrize(("command", "advice"), COMMANDS)
def test_a_node_gives_the_advice(command, advice):
    assert advice in node_hint(*command.split())


def test_a_variable_with_a_slash_is_not_completed_as_a_path(cli):
    cli("job", "create", "a", "--json", "--", "PATH=/usr/bin", "true")

    assert json.loads(cli.out)["data"]["action"]["argv"] == ["PATH=/usr/bin", "true"]


@pytest.mark.parametrize("is_quoted", [False, True])
def test_the_advised_shell_knows_source(tmp_path, is_quoted):
    (tmp_path / "settings").write_text("A=read\n")
    line = f"source {tmp_path}/settings && echo $A"
    hint = node_hint(line) if is_quoted else node_hint(*line.split()[:2])
    [advice] = re.findall(r"\w+ -c '.+'", hint.replace("'LINE'", shlex.quote(line)))

    result = subprocess.run(shlex.split(advice), capture_output=True, text=True, check=False)

    assert result.stdout == "read\n"
