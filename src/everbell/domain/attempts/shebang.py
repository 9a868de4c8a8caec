"""Parses the ``#!`` line of a script as the kernel does."""

import re
from typing import NamedTuple

BYTE_ORDER_MARK = "\ufeff"
"""Some editors begin a file with it. It is not part of the script."""

_LINE = re.compile(r"#![ \t]*(\S+)[ \t]*(.*)")
_NAMES = {"python3": "python", "nodejs": "node", "dash": "sh"}
_MAX_WORDS = 256
"""How many words after ``env`` are read. Linux reads only this many characters of the line."""


class Shebang(NamedTuple):
    """``program`` is started with ``argument`` (if any) and the script's file.

    ``name`` is the interpreter's name in the settings: ``/usr/bin/env -S python3 -u`` is python.
    """

    program: str
    argument: str
    name: str


def read_shebang(script: str) -> Shebang | None:
    """Return the parsed first line of a script; None if it has no ``#!``."""
    first_line = script.removeprefix(BYTE_ORDER_MARK).partition("\n")[0]
    match = _LINE.match(first_line.rstrip())
    if match is None:
        return None
    program, argument = match.groups()
    name = program.rpartition("/")[2]
    if name == "env":
        # Its options and assignments come before the interpreter.
        for word in argument.split(None, _MAX_WORDS):
            if not word.startswith("-") and "=" not in word:
                name = word.rpartition("/")[2]
                break
    if re.fullmatch(r"python3\.\d+", name):
        name = "python"
    return Shebang(program, argument, _NAMES.get(name, name))
