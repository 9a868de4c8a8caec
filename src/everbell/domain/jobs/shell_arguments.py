"""How a run's arguments reach a command, which may be a line for a shell. Pure.

After ``sh -c LINE``, further words become ``$0``, ``$1`` and so on. Unless the line reads them, the
shell drops them without a word, so that ``--dry-run`` would have no effect.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import takewhile
from typing import NamedTuple

from everbell.domain.secrets.shell_text import shell_texts
from everbell.domain.shell_words import split_words

WITH_INPUT = 'printf %s "$2" | "$0" -c "$1"'
"""A shell command that passes its second argument as input to its first, like cron's ``%``."""

_KNOWS_ALL_ARGUMENTS = re.compile(r"(?:r?ba|da|a|r?z|[mlo]?k|pdk|ya|po)?sh[-.\d]*")
"""The shells that have ``"$@"``."""
_TOKEN = re.compile(
    r"""
      (?P<comment>(?<!\S)\#[^\n]*)
    | (?P<literal>\\.|'[^']*')
    | (?P<quoted>"(?:\\.|[^"\\])*")
    | (?P<other>.)
    """,
    re.DOTALL | re.VERBOSE,
)
_ESCAPED = re.compile(r"\\.", re.DOTALL)
# No command has a billion arguments, and `int` refuses thousands of digits.
_POSITION = re.compile(r"\$(?:(\d)|\{#?0*(\d{1,9}))")
_READS_ALL = re.compile(r"\$\{?(?:[@*]|argv|args)|\b(?:shift|getopts)\b|\bfor\s+\w+\s*(?:;|do\b)")
_RUNS_OTHER_CODE = re.compile(r"(?:^|[;&|\n])[ \t]*(?:\.|source|eval)\s")
_REDIRECTION = re.compile(r"(?:&|(?<!\S)\d)?(?:>>|>\||>&|<&|>|<)[ \t]*[^\s;&|<>()]+")
_NOT_PLAIN = re.compile(r"""[;&|<>()`\n'"\\]""")
_ASSIGNMENT = re.compile(r"\w+=.*", re.DOTALL)
_VARIABLE = re.compile(r"\$\{?(\w+)")
_BETWEEN_COMMANDS = re.compile(r"[;&|(\n]")
_NOT_PROGRAMS = frozenset({"!", ":", "[", "[[", "{", "cd", "eval", "exit", "export", "test"})


class Delivery(NamedTuple):
    """The command with the arguments, and those of them that its line doesn't read.

    ``is_rewritten``: the line got ``"$@"`` at its end, which releases before 1.4 don't do.
    """

    argv: tuple[str, ...]
    unread: tuple[str, ...] = ()
    is_rewritten: bool = False


def deliver(argv: Sequence[str], arguments: Sequence[str]) -> Delivery:
    """Return a command with the arguments of a run."""
    appended = (*argv, *arguments)
    line = next(shell_texts(argv), None)
    if line is None or not arguments:
        return Delivery(appended)
    line_at = argv.index(line)
    own_count = len(argv) - line_at - 1
    code = _code(line)
    positions = {int(short or long) for short, long in _POSITION.findall(code)}
    # A line that has been given a name for $0 may mean its arguments for a file that it reads.
    reads_all = _READS_ALL.search(code) or (own_count and _RUNS_OTHER_CODE.search(code))
    if not reads_all and not positions and _is_one_program(line):
        shell = next((word for word in reversed(argv[:line_at]) if _is_shell(word)), None)
        if shell is not None and own_count <= 1:  # further words would be passed on too
            passing = f'{_without_comment(line)} "$@"'
            name = argv[-1] if own_count else shell
            return Delivery((*argv[:line_at], passing, name, *arguments), is_rewritten=True)
    unread = (
        argument
        for position, argument in enumerate(arguments, start=own_count)
        if position not in positions and not (reads_all and position)
    )
    return Delivery(appended, tuple(unread))


def replaced_variables(argv: Sequence[str]) -> set[str]:
    """Return the variables that a shell line sets before it reads them, as in ``MODE=prod run``."""
    replaced: set[str] = set()
    read: set[str] = set()
    for code in map(_code, shell_texts(argv)):
        for command in _BETWEEN_COMMANDS.split(code):
            words = (word for word in command.split() if word not in {"env", "export"})
            for assignment in takewhile(_ASSIGNMENT.fullmatch, words):
                read.update(_VARIABLE.findall(assignment))
                replaced |= {assignment.partition("=")[0]} - read
            read.update(_VARIABLE.findall(command))
    return replaced


def has_own_input(argv: Sequence[str]) -> bool:
    """Return whether a command is a crontab's line with input after ``%``."""
    return WITH_INPUT in argv


def _is_shell(word: str) -> bool:
    return bool(_KNOWS_ALL_ARGUMENTS.fullmatch(word.rpartition("/")[2]))


def _code(line: str) -> str:
    """Return the parts of a line in which a shell expands variables."""
    parts = (token for token in _TOKEN.finditer(line) if token.lastgroup in {"quoted", "other"})
    return _ESCAPED.sub("", "".join(token[0] for token in parts))


def _without_comment(line: str) -> str:
    parts = (token[0] for token in _TOKEN.finditer(line) if token.lastgroup != "comment")
    return "".join(parts).strip()


def _is_one_program(line: str) -> bool:
    """Return whether a line is only a program with plain words and redirections."""
    line = _without_comment(line)
    # Quoted parts count as ordinary letters, unless they run a command.
    masked = "".join(
        token[0] if token.lastgroup == "other" or _has_command(token) else "x"
        for token in _TOKEN.finditer(line)
    )
    if _NOT_PLAIN.search(_REDIRECTION.sub(" ", masked)):
        return False
    words = split_words(_REDIRECTION.sub(" ", masked))
    program = next((word for word in words if not _ASSIGNMENT.fullmatch(word)), None)
    if program is None or program in _NOT_PROGRAMS:
        return False
    try:
        argv = split_words(line)
    except ValueError:  # the file name of a redirection has an open quote, as in `>Bob's.log`
        return False
    # In a line such as `flock FILE -c '...'`, the next shell would drop the arguments.
    return next(shell_texts(argv), None) is None


def _has_command(token: re.Match[str]) -> bool:
    return token.lastgroup == "quoted" and ("$(" in token[0] or "`" in token[0])
