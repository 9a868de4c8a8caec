"""Types the commands that a page offers into the real command line, without running them."""

import re
import shlex
from datetime import UTC
from functools import cache

import click

from everbell.cli.main import cli
from everbell.domain.errors import UserError
from everbell.domain.times import parse_time
from support.walk.pages import text_of

_ANY_NOW_US = 1_770_000_000_000_000
_COMMAND = re.compile(r"(?:sudo |[A-Z_]+=\S+ |\S*manage\.py )*everbell (.+)")


def refused_commands(page):
    """Yield each command on a page that the command line refuses, with the reason."""
    for code in page.all("code"):
        if (found := _COMMAND.fullmatch(text_of(code))) and (why := refusal_of(found[1])):
            yield f"`{found[0]}`: {why}"


@cache
def refusal_of(line):
    """Return why the words after `everbell` are refused; "" = they are accepted."""
    command, context, words = cli, None, shlex.split(line)
    while words and isinstance(command, click.Group):
        context = click.Context(command, parent=context)
        name = words.pop(0)
        command = command.get_command(context, name)
        if command is None:
            return f"no command {name!r}"
    if not words:
        return ""  # a sentence may only name a command
    try:
        given = command.make_context(name, words, parent=context).params
        # A command reads these itself, once it knows the job's zone.
        for option in command.params:
            if option.metavar == "TIME" and isinstance(given.get(option.name), str):
                parse_time(given[option.name], _ANY_NOW_US, UTC)
    except click.UsageError as error:
        return error.format_message()
    except (UserError, ValueError) as error:
        return str(error)
    return ""
