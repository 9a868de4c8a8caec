"""Finds the programs that a crontab's line needs on its PATH."""

import re
from itertools import pairwise

from everbell.domain.shell.lines import FUNCTION, Command, read_line

_NAME = re.compile(r"[A-Za-z_][\w.+-]{0,99}")
_BEFORE_PROGRAM = re.compile(r"exec|nohup|time|nice|ionice|-[cn]?-?\d++|\d++")
"""Words that start the program after them, and their numbers. Other options end the search."""
_BUILT_IN = frozenset({
    "alias", "break", "case", "cd", "command", "continue", "declare", "echo", "eval", "exit",
    "export", "false", "for", "getopts", "hash", "kill", "let", "local", "popd", "printf", "pushd",
    "pwd", "read", "readonly", "return", "set", "shift", "shopt", "test", "times", "trap", "true",
    "type", "ulimit", "umask", "unalias", "unset", "wait",
})  # fmt: skip


def programs(text: str) -> list[str]:
    """Return the programs that a shell looks for on PATH; none if that isn't certain."""
    line = read_line(text)
    if not line.is_sure or any(map(_may_change_lookup, line.commands)):
        return []
    names = map(_program, line.commands)
    wanted = (name for name in names if _NAME.fullmatch(name) and name not in _BUILT_IN)
    return list(dict.fromkeys(wanted))


def _program(command: Command) -> str:
    for word, following in pairwise([*command.argv, ""]):
        has_number = word in {"-c", "-n"} and following.removeprefix("-").isdigit()
        if not (has_number or _BEFORE_PROGRAM.fullmatch(word)):
            return word
    return ""


def _may_change_lookup(command: Command) -> bool:
    """Return whether a command may set PATH, or is part of a function, which needs no file."""
    words = (*command.assignments, *command.words)
    sets_path = any(word.value.startswith("PATH=") for word in words)
    return sets_path or command.program in {".", "source"} or FUNCTION in command.blocks
