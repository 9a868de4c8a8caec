"""The warning about relative paths in a job that runs in an empty directory. Pure.

It is about the paths that are probably a mistake. ``directory_needs`` has the refused ones.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from everbell.domain.hint_codes import joined_text, restated, with_hint
from everbell.domain.jobs.actions import Action, CommandAction, ScriptAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.notes import NoteCode, with_code
from everbell.domain.jobs.programs import SEARCHED_LENGTH, command_with_text
from everbell.domain.shell.calls import shell_calls
from everbell.domain.shell.directories import DIRECTORY_OPTIONS, LEADING_WORDS
from everbell.domain.shell.lines import SUBSTITUTION, Command, Redirection, read_line

_ADVICE = restated(
    "set its `cwd`, for example with `everbell job edit NAME --cwd DIR`",
    "edit the job, and fill in the Directory field",
)
"""It has no job's name, so that the warnings about several jobs can be joined."""
_WRITING_OPERATORS = frozenset({">", ">>", ">|", "&>", "&>>"})
_INSIDE_DIRECTORY = re.compile(r"\./|\.?\w")
"""The start of a path that is surely relative, unlike `$LOG` or `~/log`."""
_DOT_PATH = re.compile(r"(\.\.?|\$PWD|\$\{PWD\}|\$\(pwd\))(/|$)")
_OPTION_WITH_VALUE = re.compile(r"--[\w-]+=")
_TAR_FILE = re.compile(r"-[A-Za-z]{0,9}f|--file")
_TAKE_FILTERS = frozenset({"jq", "yq", "cut", "tr"})
"""For these, a dot is a filter or a character."""
_CONTAINER_TOOLS = frozenset({"docker", "docker-compose", "podman", "kubectl"})


class PossiblePath(NamedTuple):
    """A word of a command that may be a path from the job's directory."""

    text: str
    is_expanded: bool = False
    """A shell expands it, as it does `*.log` without quotes."""
    is_output: bool = False
    """A redirection writes it into the job's directory, as in `> dump.sql`."""


def runs_in_empty_directory(action: Action) -> bool:
    """Return whether an action is a command or a script without a directory of its own."""
    return isinstance(action, CommandAction | ScriptAction) and not action.cwd


def directory_notes(old: Definition | None, new: Definition) -> list[str]:
    """Return a warning if a new or changed command names `.`, or redirects to a relative path.

    ``old`` is None for a new job.
    """
    if not runs_in_empty_directory(new.action):
        return []
    words = command_with_text(new.action)
    was_empty = old is not None and runs_in_empty_directory(old.action)
    if old is not None and was_empty and words == command_with_text(old.action):
        return []

    paths = list(possible_paths(words))
    # This comes first because it can do more harm: a mirror of `.` is emptied.
    if dot_path := next(filter(is_dot_path, paths), None):
        return [missing_files_warning(new.name, dot_path.text, _ADVICE)]
    if output := next((path for path in paths if path.is_output), None):
        text = f"job `{new.name:.80}` has no directory, so the file `{output.text:.80}` isn't kept"
        return [with_code(with_hint(text, _ADVICE), NoteCode.EMPTY_DIRECTORY)]
    return []


def missing_files_warning(job_name: str, path: str, advice: str) -> str:
    """Return the warning about a path at which a command expects the user's files."""
    text = (
        f"job `{job_name:.80}` runs in an empty directory, so it won't find your files at"
        f" `{path:.80}`; "
    )
    return with_code(joined_text(text, advice), NoteCode.EMPTY_DIRECTORY)


def is_dot_path(path: PossiblePath) -> bool:
    """Return whether a path that isn't an output is `.`, `..` or `$PWD`, or begins with one."""
    return not path.is_output and _DOT_PATH.match(path.text) is not None


def possible_paths(argv: Sequence[str]) -> Iterator[PossiblePath]:
    """Yield the words of a command and of its shell text that may be paths from its directory."""
    calls = list(shell_calls(argv))
    # First the plain words. The text for a shell, such as LINE in `sh -c LINE`, is the word at
    # `line_at`, and is parsed below.
    line_positions = {call.line_at for call in calls}
    plain_words = [word for at, word in enumerate(argv) if at not in line_positions]
    yield from map(PossiblePath, _arguments(plain_words))
    # Look at the words in front of the first shell: in `ssh HOST sh -c LINE`, no path is local.
    if _runs_elsewhere(argv[: min(line_positions, default=0)]):
        return

    # After a `cd`, paths no longer start from the job's directory, so stop there. But a `cd` in a
    # subshell, as in `(cd /srv && make); ls .`, only lasts until that subshell ends.
    # `moved_subshell` then holds its nesting (`blocks`, outermost first), and we skip the commands
    # inside it.
    text = "\n".join(call.line for call in calls)[:SEARCHED_LENGTH]
    moved_subshell: tuple[str, ...] = ()
    for command in read_line(text).commands:
        if moved_subshell and command.blocks[: len(moved_subshell)] == moved_subshell:
            continue
        moved_subshell = ()
        yield from _shell_paths(command)
        if command.program in {"cd", "pushd"}:
            if command.blocks[-1:] not in {("(",), (SUBSTITUTION,)}:
                return
            moved_subshell = command.blocks


def _shell_paths(command: Command) -> Iterator[PossiblePath]:
    """Yield the arguments and the redirections' targets of one command in shell text."""
    expanded = {word.value for word in command.words if word.is_expanded}
    # The shell's `.` command isn't a path, so give it its other name.
    is_source = command.program == "."
    for argument in _arguments(["source", *command.argv[1:]] if is_source else command.argv):
        yield PossiblePath(argument, is_expanded=argument in expanded)

    for redirection in command.redirections:
        target = redirection.target
        is_output = writes_relative_file(redirection)
        yield PossiblePath(target.value, is_expanded=target.is_expanded, is_output=is_output)


def writes_relative_file(redirection: Redirection) -> bool:
    """Return whether a redirection surely writes into the shell's directory, like `> x.sql`."""
    is_written = redirection.operator in _WRITING_OPERATORS
    return is_written and _INSIDE_DIRECTORY.match(redirection.target.value) is not None


def _runs_elsewhere(words: Sequence[str]) -> bool:
    """Return whether the program after these words runs on another machine, or in a container."""
    names = {word.rpartition("/")[2] for word in words}
    return "ssh" in names or ("exec" in names and not _CONTAINER_TOOLS.isdisjoint(names))


def _arguments(words: Sequence[str]) -> Iterator[str]:
    """Yield a command's words that may be paths, until it moves to another directory or machine.

    For ``git -C app log .``, the last one is ``app``: the dot is relative to that directory.
    """
    # The program whose options we know, from `DIRECTORY_OPTIONS` or `_TAKE_FILTERS`; "" = none
    # yet. It needn't be the first word, because `sudo`, `nice` or `env` may come first.
    program = ""
    for at, word in enumerate(words):
        # An option that changes the directory: yield its value (`-Cdir` or `-C dir`), and stop.
        option = DIRECTORY_OPTIONS[program].match(word) if program in DIRECTORY_OPTIONS else None
        if option is not None:
            yield word[option.end() :] or "".join(words[at + 1 : at + 2])
            if program == "tar":  # its archive stays relative to the job's directory
                yield from (file for flag, file in pairwise(words) if _TAR_FILE.fullmatch(flag))
            return

        # Yield the word, or the value in `--name=value`. Skip a filter, as in `jq .name`, and a
        # program that is looked up in PATH.
        is_filter = program in _TAKE_FILTERS and word.startswith(".") and "/" not in word[:3]
        is_found_on_path = at == 0 and "/" not in word
        if not (is_filter or is_found_on_path):
            with_value = _OPTION_WITH_VALUE.match(word)
            yield word[with_value.end() :] if with_value else word

        # The words after `ssh` or `docker exec` are for another machine or a container.
        name = word.rpartition("/")[2]
        is_value_of_option = at > 0 and words[at - 1] in {"-e", "--rsh"}  # as in rsync -e ssh
        is_exec = name == "exec" and _runs_elsewhere([*words[:LEADING_WORDS], name])
        if is_exec or (word in {"ssh", "/usr/bin/ssh"} and not is_value_of_option):
            return

        if program in {"", "env"} and name in {*_TAKE_FILTERS, *DIRECTORY_OPTIONS}:
            program = name
