"""A guess for a list changes nothing on a terminal, and keeps working in scripts."""

import re
import sys
from pathlib import Path

import click
import pytest

from everbell.cli.base import Command
from everbell.cli.main import cli as program

READS = re.compile(
    "list|get|show|status|logs|history|next|watch|why|check|explain|export|report|verify|simulate"
    "|secret|path|schema|doctor|completion|version"
)
GUESSES = [
    "job runs NAME",
    "jobs runs NAME",
    "holds all",
    "holds job NAME",
    "holds --json project default",
    "hold jobs NAME",
    "pings NAME",
    "ping NAME status",
    "ping -p default NAME ls",
    "node drains NAME",
    "alert tests NAME",
    "backup list",
    "backup ls",
    "backup --json status",
    "backups list",
    "imports machine",
    "deletes job NAME",
]


@pytest.fixture
def terminal(bare_cli, monkeypatch):
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda _: True, raising=False)


@pytest.fixture
def invoked(monkeypatch):
    """The commands that would have run."""
    commands = []
    monkeypatch.setattr(Command, "invoke", lambda command, _: commands.append(command))
    return commands


def all_commands(group=program, path=()):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if not isinstance(command, click.Group):
            yield " ".join([*path, name]), command
        elif not command.hidden:
            yield from all_commands(command, (*path, name))


def advised(cli):
    return re.findall("`(.+?)`", cli.err.partition("hint:")[2])


def test_each_plural_of_a_change_is_refused_with_a_list_that_works(cli, terminal, monkeypatch):
    cli("job", "create", "NAME", "--", "true")
    lists = set()

    with monkeypatch.context() as patch:
        patch.setattr(Command, "invoke", lambda *_: None)
        for path, command in all_commands():
            code = cli(*f"{path}s".split())
            if READS.fullmatch(command.name):
                assert "looks like" not in cli.err, path
                continue
            assert code == 2, path
            assert advised(cli)[1:] == [f"everbell {path}"]
            lists.add(advised(cli)[0])

    for line in lists - {"ls DIRECTORY"}:
        assert READS.search(line)
        assert cli(*line.split()[1:]) == 0, line


@pytest.mark.parametrize("line", GUESSES)
def test_a_guess_is_refused_on_a_terminal(bare_cli, invoked, terminal, line):
    assert bare_cli(*line.split()) == 2

    assert not invoked
    assert len(advised(bare_cli)) == 2


@pytest.mark.parametrize("line", GUESSES)
@pytest.mark.parametrize("on_terminal", [None, "stdin", "stdout"])
def test_a_guess_works_in_a_script_with_one_warning(
    bare_cli, invoked, monkeypatch, on_terminal, line
):
    if on_terminal:
        monkeypatch.setattr(f"sys.{on_terminal}.isatty", lambda: True)

    assert bare_cli(*line.split()) == 0

    assert invoked
    assert bare_cli.err.count("warning:") == 1
    assert not bare_cli.out


@pytest.mark.parametrize(
    "line",
    [
        "jobs create NAME -- true",
        "jobs run NAME",
        "create jobs NAME -- true",
        "delete jobs NAME",
        "holds ls",
        "holds release NAME",
        "job runs --help",
        "ping status",
        "ping NAME -- status",
        "ping NAME ls /backups",
        "backup list.db",
    ],
)
def test_a_clear_request_stays(bare_cli, invoked, terminal, line):
    assert bare_cli(*line.split()) == 0

    assert not bare_cli.err


def test_the_advised_backup_gets_the_refused_name(cli, terminal):
    cli("backup", "list")

    assert cli(*advised(cli)[1].split()[1:]) == 0

    assert Path("list").is_file()


@pytest.mark.parametrize(
    "line", ["runs NAME", "run history", "run tail", "hold status", "hold get", "start status"]
)
def test_a_wildcard_hint_begins_with_a_read(cli, line):
    cli("job", "create", "NAME", "--", "true")

    cli(*line.split())

    words = advised(cli)[0].split()[1:]
    assert {"list", "status"} & set(words)
    assert cli(*words) == 0
