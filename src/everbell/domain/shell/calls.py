"""Finds the words of a command that a shell reads as its program, as in ``sh -c LINE``. Pure.

The shell may come after any program that starts others, such as ``sudo`` or a user's own wrapper.
So a shell's name with ``-c`` counts wherever it is, unless a known program has that option itself.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

_POSIX_SHELL = re.compile(r"(?:r?ba|da|a|r?z|[mlo]?k|pdk|ya|po)?sh[-.\d]*")
_OTHER_SHELL = re.compile(r"(?:t?c|fi|hu|pw|elvi|xon)sh[-.\d]*")
_LINE_OPTION = re.compile(r"-[A-Zabd-z]*c[A-Za-z]*|--?[Cc]ommand|--session-command")
_SHELL_OPTION_WITH_VALUE = re.compile(r"[-+][A-Za-z]*[oO]|--rcfile|--init-file")
_LINE_IN_OPTION = ("--command=", "--session-command=")

_TAKE_NO_COMMAND = frozenset({
    "ag", "cut", "du", "echo", "egrep", "fgrep", "grep", "head", "killall", "ls", "pgrep", "pidof",
    "pkill", "printf", "ps", "rg", "sort", "stat", "tail", "touch", "uniq", "wc", "zgrep",
})  # fmt: skip
"""Programs for which ``bash -c`` is a text and an option, as in ``grep bash -c /etc/passwd``."""
_JOIN_WORDS = frozenset({"ssh", "watch"})
"""Programs that join their words for another shell, which then splits them differently."""
_SWITCH_USER = frozenset({"su", "runuser"})
_OPTIONS_OF_SU = {"-s", "-g", "-G", "-w", "-u", "--shell", "--group", "--supp-group", "--user"}
_OPTIONS_WITH_VALUE = {
    "flock": {"-w", "-E", "--timeout", "--wait", "--conflict-exit-code"},
    "script": {"-B", "-I", "-O", "-T", "-m", "-o"},
    "su": _OPTIONS_OF_SU,
    "runuser": _OPTIONS_OF_SU,
}
"""The programs that give the value of their own ``-c`` to a shell."""


class ShellCall(NamedTuple):
    """A ``line`` for a shell, which is the end of the command's word number ``line_at``.

    ``shell``: the word that names the shell; "" = the user's own. ``parameter_count``: how many
    words the line already gets as ``$0``, ``$1`` and so on; None = a further word wouldn't be one.
    ``takes_options``: the program would take a further word that begins with ``-`` for itself.
    """

    line: str
    line_at: int
    shell: str
    parameter_count: int | None
    takes_options: bool = False

    @property
    def shell_name(self) -> str:
        """The name of the shell, without its directory."""
        return _name(self.shell)

    @property
    def is_posix(self) -> bool:
        """Whether the shell is known, and has the syntax of ``sh``."""
        return _POSIX_SHELL.fullmatch(self.shell_name) is not None


def shell_calls(argv: Sequence[str]) -> Iterator[ShellCall]:
    """Yield the lines for shells in a command. It reads the words in one pass."""
    are_words_joined = False
    at = 0
    while at < len(argv):
        program = _name(argv[at])
        call = None
        if _is_shell(program):
            call, at = _after_shell(argv, at)
        elif program in _OPTIONS_WITH_VALUE:
            call, at = _after_program(argv, at)
        elif _may_be_program(argv, at) and program in _TAKE_NO_COMMAND:
            return
        else:
            are_words_joined |= program in _JOIN_WORDS and _may_be_program(argv, at)
            at += 1
        if call is not None:
            yield call._replace(parameter_count=None) if are_words_joined else call


class _Step(NamedTuple):
    """What a program's words have given, and the number of the next word to examine."""

    call: ShellCall | None
    next_at: int


def _after_shell(argv: Sequence[str], shell_at: int) -> _Step:
    """Read a shell's options. Its line is the first word after them, if one of them was ``-c``."""
    has_line = False
    at = shell_at + 1
    while at < len(argv) and argv[at].startswith(("-", "+")):
        if argv[at].startswith(_LINE_IN_OPTION):
            line = argv[at].partition("=")[2]
            return _Step(ShellCall(line, at, argv[shell_at], len(argv) - at - 1), at + 1)
        has_line = has_line or bool(_LINE_OPTION.fullmatch(argv[at]))
        at += 2 if _SHELL_OPTION_WITH_VALUE.fullmatch(argv[at]) else 1
    if not has_line or at >= len(argv):
        return _Step(None, at)
    return _Step(ShellCall(argv[at], at, argv[shell_at], len(argv) - at - 1), at + 1)


def _after_program(argv: Sequence[str], program_at: int) -> _Step:
    """Read the words of a program such as ``su``, up to a command that it starts directly."""
    program = _name(argv[program_at])
    call = None
    shell = ""
    operand_count = 0
    at = program_at + 1
    while at < len(argv) and argv[at] != "--":
        word = argv[at]
        if word.startswith(_LINE_IN_OPTION):
            call = ShellCall(word.partition("=")[2], at, "", None)
        elif _LINE_OPTION.fullmatch(word) and at + 1 < len(argv):
            at += 1
            call = ShellCall(argv[at], at, "", None)
        elif word in _OPTIONS_WITH_VALUE[program] and at + 1 < len(argv):
            at += 1
            shell = argv[at] if word in {"-s", "--shell"} else shell
        elif not word.startswith("-"):
            # The first operand is a user or a file. Without `-c`, a second one is a command.
            if call is None and (operand_count or _is_shell(_name(word))):
                return _Step(None, at)
            operand_count += 1
        at += 1
    if call is None or program not in _SWITCH_USER:
        return _Step(call, at)
    operand_count += len(argv[at + 1 :])
    # `su` passes on the operands after the user. Without one, a further word would be the user.
    parameter_count = operand_count - 1 if operand_count else None
    takes_options = at == len(argv)
    call = call._replace(shell=shell, parameter_count=parameter_count, takes_options=takes_options)
    return _Step(call, len(argv))


def _name(word: str) -> str:
    return word.rpartition("/")[2]


def _is_shell(name: str) -> bool:
    return bool(_POSIX_SHELL.fullmatch(name) or _OTHER_SHELL.fullmatch(name))


def _may_be_program(argv: Sequence[str], at: int) -> bool:
    """Return False for what may be a user or a container, as in ``docker exec stat sh -c``."""
    previous = argv[at - 1] if at else "--"
    return previous == "--" or not (previous.startswith("-") or previous in {"exec", "run"})
