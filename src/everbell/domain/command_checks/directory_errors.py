"""Decides whether an error of a run comes from the empty directory in which it ran. Pure."""

import re

from everbell.domain.command_checks.directory_notes import (
    is_dot_path,
    possible_paths,
    runs_in_empty_directory,
)
from everbell.domain.jobs.actions import Action
from everbell.domain.jobs.programs import SEARCHED_LENGTH, command_with_text
from everbell.domain.shell.calls import shell_calls
from everbell.domain.shell.directories import changes_directory
from everbell.domain.shell.lines import read_line

_ABSOLUTE_PATH = re.compile(r"(?<![\w.])/[^\s:'\"]+")
_WORD_OF_ERROR = re.compile(r"[^\s:'\"`\u2018\u2019]+")
_MISSING_FILE = re.compile(
    r"no such file|not a git repository|could not open input file", re.IGNORECASE
)


def may_lack_directory(action: Action, error_line: str) -> bool:
    """Return whether the empty directory can explain an error of a run."""
    if not (runs_in_empty_directory(action) and _MISSING_FILE.search(error_line)):
        return False
    if is_about_other_directory(action, error_line):
        return False
    _, _, after_program = error_line.partition(": ")
    command = " ".join(command_with_text(action))
    # The directory has no effect on a full path that the job itself names.
    return not any(path in command for path in _ABSOLUTE_PATH.findall(after_program))


def is_about_other_directory(action: Action, error_line: str) -> bool:
    """Return whether a job changes its directory, and an error names no path from before that.

    After `tar czf out.tgz -C /srv .`, an error about `./private` means a file in /srv. Only one
    about `out.tgz` comes from the job's directory.
    """
    words = command_with_text(action)
    text = "\n".join(call.line for call in shell_calls(words))[:SEARCHED_LENGTH]
    commands = [words, *(command.argv for command in read_line(text).commands)]
    if not any(map(changes_directory, commands)):
        return False
    named = set(_WORD_OF_ERROR.findall(error_line))
    return not any(
        is_dot_path(path) or (path.text in named and not path.text.startswith("/"))
        for path in possible_paths(words)
    )
