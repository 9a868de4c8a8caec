"""The warning about relative paths in a job that runs in an empty directory. Pure.

Such a job can succeed: `tar czf FILE .` stores nothing, and `rsync --delete ./ DEST` empties DEST.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise

from everbell.domain.job import Action, CommandAction, Definition, ScriptAction
from everbell.domain.jobs.notes import NoteCode, with_code
from everbell.domain.jobs.script_hints import SEARCHED_LENGTH, command_with_text
from everbell.domain.shell.calls import shell_calls
from everbell.domain.shell.lines import SUBSTITUTION, read_line

_DOT_PATH = re.compile(r"(\.\.?|\$PWD|\$\{PWD\}|\$\(pwd\))(/|$)")
_OPTION_WITH_VALUE = re.compile(r"--[\w-]+=")
_DIRECTORY_OPTIONS = {
    "tar": re.compile(r"-[A-Za-z]{0,9}C|--directory=?"),
    "git": re.compile(r"-C"),
    "env": re.compile(r"-C|--chdir=?"),
    "make": re.compile(r"-C|--directory=?"),
}
"""The paths after these options are relative to the option's value."""
_TAR_FILE = re.compile(r"-[A-Za-z]{0,9}f|--file")
_TAKE_FILTERS = frozenset({"jq", "yq", "cut", "tr"})
"""For these, a dot is a filter or a character."""
_CONTAINER_TOOLS = frozenset({"docker", "docker-compose", "podman", "kubectl"})
_LEADING_WORDS = 6
"""Such a tool is among the first words, even after `sudo -u USER` or `timeout 60`."""
_ABSOLUTE_PATH = re.compile(r"(?<![\w.])/[^\s:'\"]+")
_MISSING_FILE = re.compile(
    r"no such file|not a git repository|could not open input file", re.IGNORECASE
)


def runs_in_empty_directory(action: Action) -> bool:
    """Return whether an action is a command or a script without a directory of its own."""
    return isinstance(action, CommandAction | ScriptAction) and not action.cwd


def may_lack_directory(action: Action, error_line: str) -> bool:
    """Return whether the empty directory can explain an error of a run."""
    if not (runs_in_empty_directory(action) and _MISSING_FILE.search(error_line)):
        return False
    _, _, after_program = error_line.partition(": ")
    command = " ".join(command_with_text(action))
    # The directory has no effect on a full path that the job itself names.
    return not any(path in command for path in _ABSOLUTE_PATH.findall(after_program))


def directory_notes(old: Definition | None, new: Definition) -> list[str]:
    """Return a warning if a new or changed command names `.`; ``old`` is None for a new job."""
    if not runs_in_empty_directory(new.action):
        return []
    words = command_with_text(new.action)
    was_empty = old is not None and runs_in_empty_directory(old.action)
    if old is not None and was_empty and words == command_with_text(old.action):
        return []
    path = next(filter(is_dot_path, possible_paths(words)), None)
    return [] if path is None else [empty_directory_warning(new.name, path, "DIR")]


def empty_directory_warning(job_name: str, path: str, directory: str) -> str:
    """Return the warning about one path, with the option that sets ``directory``."""
    text = (
        f"job `{job_name:.80}` runs in an empty directory, so `{path:.80}` has none of your files;"
        f" set its directory (`cwd`) with --cwd {directory}"
    )
    return with_code(text, NoteCode.EMPTY_DIRECTORY)


def is_dot_path(word: str) -> bool:
    """Return whether a word is `.`, `..` or `$PWD`, or a path that begins with one of them."""
    return _DOT_PATH.match(word) is not None


def possible_paths(argv: Sequence[str]) -> Iterator[str]:
    """Yield the words of a command and of its shell text that may be paths from its directory."""
    calls = list(shell_calls(argv))
    line_positions = {call.line_at for call in calls}
    yield from _arguments([word for at, word in enumerate(argv) if at not in line_positions])
    if _runs_elsewhere(argv[: min(line_positions, default=0)]):
        return
    text = "\n".join(call.line for call in calls)[:SEARCHED_LENGTH]
    moved_subshell: tuple[str, ...] = ()
    for command in read_line(text).commands:
        if moved_subshell and command.blocks[: len(moved_subshell)] == moved_subshell:
            continue
        moved_subshell = ()
        is_source = command.program == "."
        yield from _arguments(["source", *command.argv[1:]] if is_source else command.argv)
        yield from (redirection.target.value for redirection in command.redirections)
        if command.program in {"cd", "pushd"}:
            if command.blocks[-1:] not in {("(",), (SUBSTITUTION,)}:
                return
            moved_subshell = command.blocks


def _runs_elsewhere(words: Sequence[str]) -> bool:
    """Return whether the program after these words runs on another machine, or in a container."""
    names = {word.rpartition("/")[2] for word in words}
    return "ssh" in names or ("exec" in names and not _CONTAINER_TOOLS.isdisjoint(names))


def _arguments(words: Sequence[str]) -> Iterator[str]:
    """Yield the words of one program, until it changes to another directory or machine."""
    program = ""  # the last one with a rule; `sudo` or `nice` may come first
    for at, word in enumerate(words):
        option = _DIRECTORY_OPTIONS[program].match(word) if program in _DIRECTORY_OPTIONS else None
        if option is not None:
            yield word[option.end() :] or "".join(words[at + 1 : at + 2])
            if program == "tar":  # its archive stays relative to the job's directory
                yield from (file for flag, file in pairwise(words) if _TAR_FILE.fullmatch(flag))
            return
        is_filter = program in _TAKE_FILTERS and word.startswith(".") and "/" not in word[:3]
        is_found_on_path = at == 0 and "/" not in word
        if not (is_filter or is_found_on_path):
            with_value = _OPTION_WITH_VALUE.match(word)
            yield word[with_value.end() :] if with_value else word
        name = word.rpartition("/")[2]
        is_value_of_option = at > 0 and words[at - 1] in {"-e", "--rsh"}  # as in rsync -e ssh
        is_exec = name == "exec" and _runs_elsewhere([*words[:_LEADING_WORDS], name])
        if is_exec or (word in {"ssh", "/usr/bin/ssh"} and not is_value_of_option):
            return
        if program in {"", "env"} and name in {*_TAKE_FILTERS, *_DIRECTORY_OPTIONS}:
            program = name
