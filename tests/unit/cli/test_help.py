"""`--help` has every entry once, `-h` fits a screen, and the examples are valid."""

import json
import re
import shlex

import click
import pytest

from everbell.cli.base import FIRST_EXAMPLES, CommonOption
from everbell.cli.main import cli as root
from support.manual.pages import ROOT

COLUMNS, LINES = 80, 24


def commands(command=root, path=()):
    yield path, command
    if isinstance(command, click.Group):
        ctx = click.Context(command)
        for name in command.list_commands(ctx):
            if not (child := command.get_command(ctx, name)).hidden:
                yield from commands(child, (*path, name))


def entries(command):
    """The names of the commands and options that the help of a command must list."""
    names = ["-h", "--help"]
    for param in command.params:
        is_listed = command is root or not isinstance(param, CommonOption)
        if isinstance(param, click.Option) and not param.hidden and is_listed:
            unlisted = getattr(param, "unlisted", ())
            names += [name for name in (*param.opts, *param.secondary_opts) if name not in unlisted]
    if isinstance(command, click.Group):
        names += [name for name, (_, about) in command.lazy.items() if about]
        names += [name for name, child in command.commands.items() if not child.hidden]
    return sorted(names)


def listed(text):
    """The heading and the name of each entry in a help text."""
    for heading, body in re.findall(r"^(\w.*):\n((?:  .*\n)+)", text, re.MULTILINE):
        for term in re.findall(r"^  (\S+(?: \S+)*)", body, re.MULTILINE):
            if heading != "Examples":
                names = re.findall(r"(?:^|, | / )([\w-]+)", term)
                yield from ((heading, name) for name in names)


def parse(line):
    """Read a command line with the real parser, without running it."""
    words = shlex.split(line)
    command, words = root, words[words.index("everbell") + 1 :]
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), words.pop(0))
    command.make_context("everbell", words)


def test_all_help_is_complete_and_readable(bare_cli, monkeypatch):
    monkeypatch.setenv("COLUMNS", str(COLUMNS))
    for path, command in commands():
        assert bare_cli(*path, "--help") == 0
        full = bare_cli.out
        found = list(listed(full))
        assert sorted(name for _, name in found) == entries(command), path
        assert all(name[0] == "-" for heading, name in found if "options" in heading.lower()), path

        assert bare_cli(*path, "-h") == 0
        lines = bare_cli.out.splitlines()
        assert len(lines) < LINES, path  # the prompt needs a line
        assert max(map(len, lines)) <= COLUMNS, path
        if bare_cli.out != full:
            assert f"`{shlex.join(['everbell', *path])} --help` has everything" in lines[-1]
            examples = re.findall(r"^  # .*\n  (.*)", bare_cli.out, re.MULTILINE)
            assert examples, path
            for line in examples:
                assert line in full
                parse(line)


@pytest.mark.parametrize("words", ["-h", "job -h", "job create -h", "job create a -h -- b --help"])
def test_the_summary_leads_to_a_nightly_backup_with_a_mail(cli, tmp_path, words):
    (tmp_path / "sendmail").touch(0o700)
    assert cli(*words.split()) == 0
    summary = cli.out
    assert "This is a summary" in summary
    for line in FIRST_EXAMPLES.values():
        assert line in summary
        assert cli(*shlex.split(line)[1:]) == 0, cli.err


@pytest.mark.parametrize(
    ("words", "name"),
    [
        *((("job", "create"), name) for name in ("--cron", "--times", "--interval", "--timezone")),
        *((("job", "edit"), name) for name in ("--override-times", "--override-interval")),
        (("schedule", "next"), "--timezone"),
        (("simulate",), "--zone"),
        ((), " -config"),
    ],
)
def test_a_spelling_that_repeats_another_is_only_in_the_reference(bare_cli, words, name):
    assert bare_cli(*words, "--help") == 0
    assert name not in bare_cli.out
    assert name in (ROOT / "docs/reference/cli.md").read_text()


@pytest.mark.parametrize(
    ("unlisted", "listed"),
    [
        ("--cron '0 2 * * *'", "--schedule '0 2 * * *'"),
        ("--times 02:00,14:30", "--schedule 'times 02:00,14:30'"),
        ("--interval 05:00", "--schedule 'interval 05:00'"),
        ("--every 1h --override-times 02:00", "--every 1h --override 'times 02:00'"),
        ("--every 1h --override-interval 05:00", "--every 1h --override 'interval 05:00'"),
        ("--every 1h --timezone Asia/Tokyo", "--every 1h --tz Asia/Tokyo"),
    ],
)
def test_such_a_spelling_stores_what_the_listed_one_stores(cli, unlisted, listed):
    stored = []
    for name, options in (("unlisted", unlisted), ("listed", listed)):
        assert cli("job", "create", name, *shlex.split(options), "--", "true") == 0, cli.err
        assert cli("job", "get", name, "--json") == 0
        job = json.loads(cli.out)["data"]
        stored.append([job[field] for field in ("schedule", "override", "timezone")])
    assert stored[0] == stored[1]


def test_help_suggests_a_command_of_the_named_group(bare_cli):
    assert bare_cli("help", "job", "enabel") == 2
    assert "did you mean `everbell job enable`" in bare_cli.err
