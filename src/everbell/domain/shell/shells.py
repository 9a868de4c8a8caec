"""Recognizes shells by their names. No I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence

# Names such as sh, bash, dash, zsh or ksh93. The others include csh, fish and pwsh.
POSIX_SHELL = re.compile(r"(?:r?ba|da|a|r?z|[mlo]?k|pdk|ya|po)?sh[-.\d]*")
_OTHER_SHELL = re.compile(r"(?:t?c|fi|hu|pw|elvi|xon)sh[-.\d]*")


def is_shell(name: str) -> bool:
    """Return whether a program's name, without its directory, is that of a shell."""
    return bool(POSIX_SHELL.fullmatch(name) or _OTHER_SHELL.fullmatch(name))


def only_line(argv: Sequence[str]) -> str | None:
    """Return the line of a command that is just ``SHELL -c LINE``; None = any other command.

    The program must be a shell: in ``publish -c app.conf``, the last word is no line.
    """
    is_shell_call = len(argv) == 3 and argv[1] == "-c" and is_shell(argv[0].rpartition("/")[2])
    return argv[2] if is_shell_call else None
