"""No command silently drops a value of an option that is given twice."""

import click
import pytest

from everbell.cli.base import State
from everbell.cli.main import cli as program
from everbell.cli.main import run
from everbell.cli.messages import EXIT_OK, EXIT_USAGE
from everbell.domain.errors import UsageError


def commands(command=program, path=()):
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from commands(command.get_command(context, name), (*path, name))


def test_each_option_of_each_command_collects_its_values_or_refuses_a_second():
    refused = 0
    for path, command in commands():
        for option in command.params:
            if not isinstance(option, click.Option) or option.is_flag or option.multiple:
                continue
            typed = [option.opts[0], "one", option.opts[-1], "two"]
            with pytest.raises(UsageError, match="is given 2 times"):
                command.make_context(" ".join(path), typed, obj=State())
            refused += 1
    assert refused > 500


def test_a_common_option_counts_in_front_of_the_command_and_after_it(capsys):
    assert run(["-o", "json", "version", "--output=yaml"]) == EXIT_USAGE
    printed = capsys.readouterr()
    assert not printed.out
    assert "--output is given 2 times" in printed.err


def test_the_same_value_and_flags_may_be_repeated():
    typed = ["-o", "json", "version", "-o", "json", "-ojson", "--json", "--json"]
    assert run(typed) == EXIT_OK


def test_the_refusal_does_not_print_a_password(capsys):
    assert run(["credential", "init", "--password", "hunter2", "--password", "x"]) == EXIT_USAGE
    assert "hunter2" not in capsys.readouterr().err


def test_the_options_of_a_jobs_program_are_not_ours():
    create = dict(commands())["job", "create"]
    typed = ["copy", "--", "rsync", "--timeout", "1", "--timeout", "2"]
    context = create.make_context("create", typed, obj=State())
    assert context.params["command"] == ("rsync", "--timeout", "1", "--timeout", "2")
