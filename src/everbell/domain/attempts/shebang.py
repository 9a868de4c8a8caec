"""Parses the ``#!`` line of a script as the kernel does."""

from __future__ import annotations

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
    found = _LINE.match(script.removeprefix(BYTE_ORDER_MARK).partition("\n")[0].rstrip())
    if found is None:
        return None
    program, argument = found.groups()
    words = [program]
    if program.rpartition("/")[2] == "env":
        words = [
            one
            for one in argument.split(None, _MAX_WORDS)
            if not one.startswith("-") and "=" not in one
        ]
    name = words[0].rpartition("/")[2] if words else "env"
    name = _NAMES.get(name, "python" if re.fullmatch(r"python3\.\d+", name) else name)
    return Shebang(program, argument, name)
