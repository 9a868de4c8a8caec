"""Every wrong guess in the table gets its hint, and every hint names what exists."""

import re
import shlex

import click
import pytest

from everbell.cli.guesses import ANY, hints_by_guess
from everbell.cli.main import cli as program


def command_of(words):
    command = program
    for word in words:
        if isinstance(command, click.Group):
            command = command.get_command(click.Context(command), word)
    return command


def test_each_guess_gets_its_hint(bare_cli):
    for (*path, word), hint in hints_by_guess().items():
        assert bare_cli(*path, *(["7"] * 3 if word == ANY else [word])) == 2, (path, word)
        assert bare_cli.err.endswith(f"hint: {hint}\n"), (path, word)


def test_each_hint_names_commands_and_options_that_exist():
    for (*path, _), hint in hints_by_guess().items():
        for words in map(shlex.split, re.findall(r"`(.+?)`", str(hint))):
            command = command_of(words[1:] if words[0] == "everbell" else path)
            assert not isinstance(command, click.Group | None), hint
            known = {option for param in command.params for option in param.opts}
            assert {word for word in words if re.match(r"--\w", word)} <= known, hint


@pytest.mark.parametrize("start", ["job create", "jobs add", "create job", "job update"])
def test_other_words_for_a_command_get_the_same_hint(bare_cli, start):
    assert bare_cli(*start.split(), "hook", "--url", "https://example.com/") == 2
    assert "`--http URL`" in bare_cli.err


@pytest.mark.parametrize("option", ["--image", "--state", "--comment", "-v", "-n"])
def test_an_unknown_option_of_a_job_leads_to_no_other_meaning(bare_cli, option):
    assert bare_cli("job", "create", "x", option, "value", "--every", "1h") == 2
    assert bare_cli.err.endswith("hint: see `everbell job create --help`\n")


@pytest.mark.parametrize("namesake", ["", "project create all", "job create all -- true"])
def test_release_all_ends_the_global_hold_unless_something_has_that_name(cli, namesake):
    if namesake:
        assert cli(*namesake.split()) == 0
    assert cli("hold", "all") == 0

    assert cli("hold", "release", "all", "--missed", "skip") == (5 if namesake else 0)

    assert cli("hold", "list", "-q") == 0
    assert bool(cli.out) == bool(namesake)
