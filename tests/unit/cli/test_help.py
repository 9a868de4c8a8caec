"""`--help` has every entry once, `-h` fits a screen, and the examples are valid.

If the full help is too long for a screen, `-h` prints a summary with examples. A command's path is
its words after `everbell`, such as ("job", "create"). An unlisted spelling of an option works, but
the help leaves it out because it repeats another one.
"""

import json
import re
import shlex

import click
import pytest

from everbell.cli.base import FIRST_EXAMPLES, CommonOption
from everbell.cli.main import cli as root
from everbell.cli.messages import EXIT_USAGE
from support.manual.pages import ROOT

COLUMNS, LINES = 80, 24

# A heading such as "Options:", and the indented lines below it.
SECTION = re.compile(r"^(\w.*):\n((?:  .*\n)+)", re.MULTILINE)
# The left column of a section, such as "-c, --config FILE".
TERM = re.compile(r"^  (\S+(?: \S+)*)", re.MULTILINE)
# Each name in a term, such as "-c" and "--config".
NAME = re.compile(r"(?:^|, | / )([\w-]+)")
# The command line below a "# comment".
EXAMPLE = re.compile(r"^  # .*\n  (.*)", re.MULTILINE)


@pytest.fixture
def help_text(bare_cli, monkeypatch):
    """A function that returns what a command prints for `-h` or `--help`, in 80 columns."""
    monkeypatch.setenv("COLUMNS", str(COLUMNS))

    def read(path, flag):
        assert bare_cli(*path, flag) == 0, path
        return bare_cli.out

    return read


def visible_commands(command=root, path=()):
    """Yield the path and the object of each command or group that isn't hidden."""
    yield path, command
    if isinstance(command, click.Group):
        ctx = click.Context(command)
        for name in command.list_commands(ctx):
            if not (child := command.get_command(ctx, name)).hidden:
                yield from visible_commands(child, (*path, name))


def declared_options(command):
    """The option names that a help must list. Only the root lists those that all commands take."""
    names = ["-h", "--help"]
    for param in command.params:
        is_listed = command is root or not isinstance(param, CommonOption)
        if isinstance(param, click.Option) and not param.hidden and is_listed:
            unlisted = getattr(param, "unlisted", ())
            names += [name for name in (*param.opts, *param.secondary_opts) if name not in unlisted]
    return names


def declared_subcommands(command):
    """The subcommands that a help must list. A lazily loaded one is hidden if it has no summary."""
    if not isinstance(command, click.Group):
        return []
    lazy = [name for name, (_, summary) in command.lazy.items() if summary]
    return lazy + [name for name, child in command.commands.items() if not child.hidden]


def printed_names(text, heading_contains=""):
    """The names of the options and commands in a help text, or in some of its sections."""
    names = []
    for heading, body in SECTION.findall(text):
        if heading != "Examples" and heading_contains in heading.lower():
            for term in TERM.findall(body):
                names += NAME.findall(term)
    return names


def assert_parses(line):
    """Read a command line with the real parser, without running it."""
    words = shlex.split(line)
    command, words = root, words[words.index("everbell") + 1 :]
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), words.pop(0))
    command.make_context("everbell", words)


def test_the_full_help_lists_each_entry_once_and_no_command_among_the_options(help_text):
    for path, command in visible_commands():
        declared = declared_options(command) + declared_subcommands(command)

        full = help_text(path, "--help")

        assert sorted(printed_names(full)) == sorted(declared), path
        for name in printed_names(full, heading_contains="options"):
            assert name.startswith("-"), path


def test_the_short_help_fits_a_screen(help_text):
    for path, _ in visible_commands():
        lines = help_text(path, "-h").splitlines()

        assert len(lines) < LINES, path  # the prompt needs a line
        assert max(map(len, lines)) <= COLUMNS, path


def test_a_summary_points_to_the_full_help_and_has_valid_examples_from_it(help_text):
    for path, _ in visible_commands():
        full = help_text(path, "--help")
        summary = help_text(path, "-h")
        if summary == full:
            continue  # this help is short enough to need no summary

        last_line = summary.splitlines()[-1]
        examples = EXAMPLE.findall(summary)

        assert f"`{shlex.join(['everbell', *path])} --help` has everything" in last_line
        assert examples, path
        for example in examples:
            assert example in full
            assert_parses(example)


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
def test_an_unlisted_spelling_stores_what_the_listed_one_stores(cli, unlisted, listed):
    def create_and_read_timing(name, options):
        assert cli("job", "create", name, *shlex.split(options), "--", "true") == 0, cli.err
        assert cli("job", "get", name, "--json") == 0
        job = json.loads(cli.out)["data"]
        return {field: job[field] for field in ("schedule", "override", "timezone")}

    with_unlisted = create_and_read_timing("unlisted", unlisted)
    with_listed = create_and_read_timing("listed", listed)

    assert with_unlisted == with_listed


def test_help_suggests_a_command_of_the_named_group(bare_cli):
    assert bare_cli("help", "job", "enabel") == EXIT_USAGE

    assert "did you mean `everbell job enable`" in bare_cli.err
