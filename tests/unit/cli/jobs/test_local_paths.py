"""The warning about a file of the caller's directory, which the job won't find."""

import re
import shlex
from pathlib import Path

import pytest


@pytest.mark.parametrize(
    ("command", "warnings"),
    [
        ("find /srv -name '*.log'", 0),
        ("du --exclude='*.log' /srv", 0),
        ("""sh -c 'find /srv -name "*.log"' """, 0),
        ("sh -c 'wc *.log'", 1),
    ],
)
def test_only_a_shell_expands_a_pattern(cli, command, warnings):
    Path("node.log").touch()

    assert cli("job", "create", "logs", "--", *shlex.split(command)) == 0

    assert cli.err.count("warning:") == warnings


def test_the_advice_sets_the_directory(cli):
    Path("list").touch()
    cli("project", "create", "shop")
    cli("job", "create", "count", "--", "true")
    cli("job", "create", "count", "--project", "shop", "--", "wc", "list")
    [advice] = re.findall(r"`everbell (job edit .*?)`", cli.err)

    assert cli(*shlex.split(advice)) == 0

    cli("job", "show", "count", "--project", "shop", "-o", "json")
    assert str(Path.cwd()) in cli.out
