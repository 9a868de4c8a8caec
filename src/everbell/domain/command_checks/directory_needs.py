"""Finds a command that copies or deletes `.`, although its job names no directory. Pure.

No default is safe for it: `rsync --delete ./ MIRROR` would replace the mirror with the home, or
with nothing. So its author has to name the directory.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise, takewhile
from typing import NamedTuple

from everbell.domain.jobs.actions import Action
from everbell.domain.jobs.program_defaults import names_no_directory
from everbell.domain.jobs.programs import SEARCHED_LENGTH, TO_FILE, command_with_text
from everbell.domain.shell.calls import POSIX_SHELL, shell_calls
from everbell.domain.shell.lines import FUNCTION, SUBSTITUTION, read_line
from everbell.domain.shell.wrappers import Unwrapped, unwrapped

_COPIERS = frozenset({
    "aws", "azcopy", "cp", "duplicity", "gcloud", "gsutil", "mv", "rclone", "rdiff-backup", "rsync",
    "s3cmd", "scp",
})  # fmt: skip
"""Programs whose last path is their destination."""
_TREE_PROGRAMS = _COPIERS | {"7z", "borg", "find", "restic", "rm", "tar", "zip"}
"""Programs that copy or delete whole trees."""
_WRITE_NO_FILE = frozenset({
    "", ":", "date", "echo", "export", "hostname", "logger", "printf", "pwd", "set", "sleep",
    "true", "umask",
})  # fmt: skip
"""Programs that neither write a file nor decide whether the next command runs."""
_ONLY_DELETE = frozenset({"find", "rm"})
_DIRECTORY = r"(?:(?:\.|\$PWD|\$\{PWD\}|\$\(pwd\))(?:/[.*]?)?|\*)"
_WHOLE_DIRECTORY = re.compile(_DIRECTORY)
_MAY_NAME_DIRECTORY = re.compile(rf"(?<![\w./]){_DIRECTORY}(?![\w./])")
_PATTERN_OPTION = re.compile(r"--(?:exclude|include|filter)")
_EXTRACTING_TAR = re.compile(r"-[A-Za-z]{0,9}x[A-Za-z]{0,9}|--extract|--get")
_LIKE_A_PATH = re.compile(r"(?!-)[^/:$~]*+[/:$~]")
_LOGIN_OF_SU = re.compile(r"-|-[fmpP]*l.*|--login")
_DIRECTORY_OF_TAR = re.compile(r"-[A-Za-z]{0,9}C|--directory=?")
_SHELL_DEPTH_MAX = 3


class DirectoryNeed(NamedTuple):
    """A ``path`` in the job's directory that a ``program`` copies or deletes."""

    program: str
    path: str
    is_certain: bool = False
    """Whether each run goes wrong. Otherwise, root's job may use the directory as scratch space."""


class _Command(NamedTuple):
    """A command that runs in the job's directory."""

    words: Unwrapped
    may_create_file: bool = False
    """Whether it redirects its output to a relative path."""
    is_in_block: bool = False
    """Whether it is in a function, an `if` or a loop, and so may run later or never."""


def directory_need(action: Action) -> DirectoryNeed | None:
    """Return why an action needs a directory that it doesn't have; None = it needs none."""
    words = command_with_text(action)
    # Each run asks, so most commands must not be parsed.
    names_dot = any(_MAY_NAME_DIRECTORY.search(word, 0, SEARCHED_LENGTH) for word in words)
    if not (names_dot and names_no_directory(action)):
        return None
    is_surely_empty = True
    commands = list(_commands_here(words, _SHELL_DEPTH_MAX))
    working_count = sum(command.words.program not in _WRITE_NO_FILE for command in commands)
    for command in commands:
        program = command.words.program
        if path := _tree_source(command.words):
            # Cleaning the empty directory does no harm, unless that is all the job's work.
            is_harmful = program not in _ONLY_DELETE or working_count == 1
            is_certain = is_harmful and is_surely_empty and not command.is_in_block
            return DirectoryNeed(program, path, is_certain)
        if command.may_create_file or program not in _WRITE_NO_FILE:
            is_surely_empty = False
    return None


def _commands_here(argv: Sequence[str], depth: int) -> Iterator[_Command]:
    """Yield the commands that run in the job's directory, in their order."""
    words = unwrapped(argv)
    if words.is_moved:
        return
    line = _line_here(words)
    if line is None:
        yield _Command(words)
    elif depth:
        yield from _commands_of_line(line, depth - 1)


def _line_here(words: Unwrapped) -> str | None:
    """Return the line for a shell that starts in the same directory; None = there is none."""
    is_su = words.program in {"su", "runuser"}
    if is_su and any(map(_LOGIN_OF_SU.fullmatch, words.argv)):
        return None
    if not (is_su or POSIX_SHELL.fullmatch(words.program)):
        return None
    call = next(shell_calls(words.argv), None)
    return None if call is None else call.line


def _commands_of_line(text: str, depth: int) -> Iterator[_Command]:
    line = read_line(text[:SEARCHED_LENGTH])
    if not line.is_sure:
        return
    programs = [unwrapped(command.argv).program for command in line.commands]
    may_move = len(text) > SEARCHED_LENGTH or "cd" in programs or "pushd" in programs
    # A `cd` in a subshell, as in `(cd /srv && make); ls .`, only lasts until that subshell ends.
    moved_subshell: tuple[str, ...] = ()
    for command, program in zip(line.commands, programs, strict=True):
        if moved_subshell and command.blocks[: len(moved_subshell)] == moved_subshell:
            continue
        moved_subshell = ()
        if program in {"cd", "pushd"}:
            if command.blocks[-1:] not in {("(",), (SUBSTITUTION,)}:
                return
            moved_subshell = command.blocks
        elif not (may_move and FUNCTION in command.blocks):  # it may be called after the `cd`
            for inner in _commands_here(command.argv, depth):
                yield inner._replace(is_in_block=inner.is_in_block or bool(command.blocks))
            may_create_file = any(
                one.operator in TO_FILE and not one.target.value.startswith(("/", "$", "~"))
                for one in command.redirections
            )
            yield _Command(Unwrapped((), is_moved=False), may_create_file)


def _tree_source(words: Unwrapped) -> str:
    """Return the operand with which a program copies or deletes the whole directory; "" = none."""
    program = words.program
    if program not in _TREE_PROGRAMS:
        return ""
    arguments = list(words.argv[1:])
    if program == "tar" and arguments and not arguments[0].startswith("-"):
        # The old style, as in `tar czfC OUT /srv .`, has its options' values after all letters.
        if "C" in arguments[0]:
            return ""
        arguments[0] = f"-{arguments[0]}"
    if program == "find":  # later words are its expression
        arguments = list(takewhile(lambda word: word[:1] != "-" or word in {"-L", "-H"}, arguments))
    for at, word in enumerate(arguments):
        before = arguments[at - 1] if at else ""
        if _WHOLE_DIRECTORY.fullmatch(word) and not _PATTERN_OPTION.fullmatch(before):
            return word if _is_source(program, arguments, at) else ""
        # After `tar -C /srv`, a dot means /srv.
        if program == "tar" and _is_directory_of_tar(word, before):
            return ""
    return ""


def _is_directory_of_tar(word: str, before: str) -> bool:
    has_own_value = _DIRECTORY_OF_TAR.match(word) and not _DIRECTORY_OF_TAR.fullmatch(word)
    return bool(has_own_value or _DIRECTORY_OF_TAR.fullmatch(before))


def _is_source(program: str, arguments: Sequence[str], at: int) -> bool:
    if program in _COPIERS:
        if program in {"cp", "mv"} and at and arguments[at - 1] == "-t":
            return False
        # A later path is the destination, unless it may be the value of an option.
        later = (word for before, word in pairwise(arguments[at:]) if not before.startswith("-"))
        has_earlier_path = any(map(_LIKE_A_PATH.match, arguments[:at]))
        return not has_earlier_path or any(map(_LIKE_A_PATH.match, later))
    if program == "tar":
        return not any(map(_EXTRACTING_TAR.fullmatch, arguments))
    return not (program == "restic" and "restore" in arguments)
