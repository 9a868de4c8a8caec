"""Finds a pipe that stores data, such as ``pg_dump | gzip``, and hides a failure. Pure.

A shell reports only the last program of a pipe, so a broken dump is stored and its run succeeds.
The text must say what it wants: ``pipefail``, or ``{ pg_dump || true; } | gzip``. A node never
changes a text. Other pipes are left alone, because ``pipefail`` would fail working ones such as
``sort | head``.
"""

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from everbell.domain.jobs.programs import SEARCHED_LENGTH
from everbell.domain.shell.calls import ShellCall, shell_calls
from everbell.domain.shell.lines import SUBSTITUTION, Command, read_line
from everbell.domain.shell.wrappers import unwrapped

BASH_WITH_PIPEFAIL = ("bash", "-o", "pipefail", "-c")

_COMPRESSORS = frozenset({
    "brotli", "bzip2", "compress", "gzip", "lbzip2", "lz4", "lzip", "lzma", "lzop", "pbzip2",
    "pigz", "pixz", "plzip", "pzstd", "xz", "zstd",
})  # fmt: skip
_OTHER_STORES = frozenset({
    "7z", "7za", "age", "aws", "azcopy", "borg", "gcloud", "gpg", "gpg2", "gsutil", "mariadb",
    "mongorestore", "mysql", "pg_restore", "psql", "rclone", "restic", "s3cmd", "split", "sqlite3",
    "ssh", "zip",
})  # fmt: skip
_STORING_WORDS = {
    "curl": re.compile(r"-[A-Za-z]{0,9}T-?|--upload-file"),
    "openssl": re.compile(r"enc|smime|cms|aes.*|camellia.*|chacha.*|des.*|bf.*"),
}
"""Programs that store their input only with one of these arguments."""
_DECOMPRESSING = re.compile(r"-[A-Za-z]{0,9}[dt][A-Za-z]{0,9}|--decompress|--test")
"""A compressor with such an option fails by itself if its input is incomplete."""
_CONTAINER_TOOLS = frozenset({"docker", "docker-compose", "kubectl", "podman"})
_ONLY_PRINT = frozenset({"echo", "printf", "yes"})
_ANSWER_WITH_CODE = frozenset({"diff", "egrep", "fgrep", "grep", "rg", "zgrep"})
_ECHO_WITH_ESCAPE = re.compile(r"\becho\b[^\n;|&]{0,200}\\[0abcfnrtv]")
"""dash prints a tab for `echo "\\t"`, but bash doesn't."""
_PIPES = frozenset({"|", "|&"})
_JOINING = _PIPES | {"&&", "||"}
_SHELL_WITH_PIPEFAIL = re.compile(r"r?(?:ba|z)sh|m?ksh\d*")
_ERREXIT = re.compile(r"-[A-Za-z]{0,9}e[A-Za-z]{0,9}|errexit")
_SHELL_DEPTH_MAX = 3


class StoringPipe(NamedTuple):
    """A pipe into ``program``. Its ``words`` identify it when its text is edited."""

    program: str
    words: tuple[str, ...]
    call: ShellCall | None
    """The command's shell that has the pipe; None = a shell inside another one's text."""
    is_followed: bool
    """Whether later commands decide the exit code, so that ``pipefail`` alone isn't enough."""


def storing_pipes(argv: Sequence[str], depth: int = _SHELL_DEPTH_MAX) -> list[StoringPipe]:
    """Return the pipes in a command that store data, and whose failure it would hide."""
    if not depth or not any("|" in word for word in argv):
        return []
    pipes: list[StoringPipe] = []
    options_at = 0
    for call in shell_calls(argv):
        if call.is_posix or not call.shell:
            pipes += _pipes_in(call, argv[options_at : call.line_at], depth)
        options_at = call.line_at + 1
    return pipes


def _pipes_in(call: ShellCall, shell_words: Sequence[str], depth: int) -> Iterator[StoringPipe]:
    line = read_line(call.line[:SEARCHED_LENGTH])
    if not line.is_sure:
        return
    commands = [command for command in line.commands if SUBSTITUTION not in command.blocks]
    sets = [word for command in commands if command.program == "set" for word in command.argv]
    # The text handles failures in this shell's pipes.
    reads_statuses = re.search("PIPESTATUS|pipestatus", call.line) is not None
    is_handled = "pipefail" in {*shell_words, *sets} or reads_statuses
    shell_at = _last_index(shell_words, call.shell)
    exits_on_error = any(map(_ERREXIT.fullmatch, (*shell_words[shell_at:], *sets)))

    list_ends = _list_ends(commands)
    first = 0
    for last, command in enumerate(commands):
        inner = storing_pipes(command.argv, depth - 1)
        yield from (pipe._replace(call=None) for pipe in inner)
        if command.separator in _PIPES:
            continue
        pipe = commands[first : last + 1]
        program = "" if is_handled or _is_accepted(commands, last) else _fed_program(pipe)
        # After a group such as `{ tar || true; }`, the pipe begins with the group's wordless end.
        if program and not pipe[0].words and _is_excused(commands, first, call.line):
            program = _fed_program(pipe[1:])
        first = last + 1
        if program:
            words = tuple(word.text for part in pipe for word in part.words)
            is_followed = not exits_on_error and _is_followed(commands, list_ends[last])
            yield StoringPipe(program, words, call, is_followed)


def _last_index(words: Sequence[str], word: str) -> int:
    """Return where a word last occurs; the number of words if it doesn't."""
    return max((at for at, other in enumerate(words) if other == word), default=len(words))


def _is_accepted(commands: Sequence[Command], last: int) -> bool:
    """Return whether ``|| true`` follows the pipe that ends with the command at ``last``."""
    has_alternative = commands[last].separator == "||" and last + 1 < len(commands)
    return has_alternative and commands[last + 1].program in {"true", ":"}


def _is_excused(commands: Sequence[Command], last: int, text: str) -> bool:
    """Return whether the text accepts a failure of each program in a pipe, up to ``last``."""
    while True:
        first = last if commands[last].words else _group_start(commands, last, text)
        if first is None:
            return False
        is_accepted = False
        for at in reversed(range(first, max(last, first + 1))):
            # A `|| true` covers the commands that are joined to it, as in `cd /srv && tar || true`.
            if commands[at].separator not in _JOINING:
                is_accepted = at > first and _is_accepted(commands, at - 1)
            if not (is_accepted or _only_prints(commands[at])):
                return False
        if not first or commands[first - 1].separator not in _PIPES:
            return True
        last = first - 1


def _group_start(commands: Sequence[Command], end: int, text: str) -> int | None:
    """Return the first command of the ``{ }`` or ``( )`` whose wordless end is at ``end``.

    None = it is another kind of block, or it contains one.
    """
    outer_blocks = commands[end].blocks
    for at in reversed(range(end)):
        command = commands[at]
        if not command.words or command.blocks not in {(*outer_blocks, "{"), (*outer_blocks, "(")}:
            return None
        # The commands of two groups in a row have equal blocks, so only the text separates them.
        word = (*command.assignments, *command.words)[0]
        if text[: word.end - len(word.text)].rstrip().endswith(command.blocks[-1]):
            return at
    return None


def _only_prints(command: Command) -> bool:
    return command.program in _ONLY_PRINT or command.argv == ["cat"]  # as `cat <<EOF`


def _list_ends(commands: Sequence[Command]) -> list[int]:
    """Return for each command the index of the last one that ``&&`` or a pipe joins to it."""
    ends = list(range(len(commands)))
    for at in reversed(range(len(commands) - 1)):
        if commands[at].separator == "&&" or commands[at].separator in _PIPES:
            ends[at] = ends[at + 1]
    return ends


def _is_followed(commands: Sequence[Command], end: int) -> bool:
    if commands[end].separator == "||":  # the text handles a failure
        return False
    if end + 1 == len(commands):
        # In a loop, the pipe's own next round follows.
        return commands[end].separator == "&" or bool({"for", "while"} & set(commands[end].blocks))
    return "?" not in commands[end + 1].parameters


def _fed_program(pipe: Sequence[Command]) -> str:
    """Return the program that stores the output of one that can fail; "" = there is none."""
    # With `pipefail`, a working pipe would fail if `grep` finds nothing, or `head` ends it.
    programs = [unwrapped(command.argv).program for command in pipe]
    if programs[0] in _ANSWER_WITH_CODE or "head" in programs:
        return ""
    can_fail = False
    for command in pipe:
        if can_fail and (program := _storing_program(command)):
            return program
        can_fail = can_fail or not _only_prints(command)
    return ""


def _storing_program(command: Command) -> str:
    """Return the program that stores a command's input; "" = there is none."""
    words = unwrapped(command.argv)
    arguments = words.argv[1:]
    if words.program in _CONTAINER_TOOLS:  # as in `docker exec -i db psql`
        return next((word for word in arguments if word in _OTHER_STORES | _COMPRESSORS), "")
    if _is_tee(command):
        targets = (redirection.target.value for redirection in command.redirections)
        lines = (word[2:-1] for word in (*arguments, *targets) if word.startswith(">("))
        readers = (reader for line in lines for reader in read_line(line).commands)
        # Only one level, so that nested brackets aren't read again and again.
        programs = (_storing_program(one) for one in readers if not _is_tee(one))
        return next(filter(None, programs), "")
    if words.program in _COMPRESSORS:
        is_storing = not any(map(_DECOMPRESSING.fullmatch, arguments))
    elif words.program in _STORING_WORDS:
        is_storing = any(map(_STORING_WORDS[words.program].fullmatch, arguments))
    else:
        is_storing = words.program in _OTHER_STORES
    return words.program if is_storing else ""


def _is_tee(command: Command) -> bool:
    return unwrapped(command.argv).program == "tee"


def with_pipefail(argv: Sequence[str]) -> list[str]:
    """Return ``sh -c LINE`` as a command for bash, if that alone shows its pipes' failures."""
    pipes = storing_pipes(argv)
    is_enough = all(pipe.call is not None and not pipe.is_followed for pipe in pipes)
    if not pipes or not is_enough or _ECHO_WITH_ESCAPE.search(argv[2]):
        return list(argv)
    return [*BASH_WITH_PIPEFAIL, *argv[2:]]


def corrected(argv: Sequence[str], pipes: Sequence[StoringPipe]) -> list[str] | None:
    """Return a command that fails if one of its ``pipes`` does; None = a person must decide how."""
    return None if any(pipe.is_followed for pipe in pipes) else _with_pipefail_shell(argv, pipes)


def _with_pipefail_shell(argv: Sequence[str], pipes: Sequence[StoringPipe]) -> list[str] | None:
    """Return a command whose shell has ``pipefail`` for these pipes; None = that isn't safe."""
    call = pipes[0].call
    if call is None or any(pipe.call != call for pipe in pipes):
        return None
    line = call.line
    if not _SHELL_WITH_PIPEFAIL.fullmatch(call.shell_name) and _ECHO_WITH_ESCAPE.search(line):
        return None

    words = list(argv)
    at = call.line_at
    shell_at = _last_index(words[:at], call.shell)
    is_given_to_su = unwrapped(argv).program in {"su", "runuser"}
    if shell_at < at and words[at] == call.line and not is_given_to_su:
        shell = call.shell if _SHELL_WITH_PIPEFAIL.fullmatch(call.shell_name) else "bash"
        words[shell_at : shell_at + 1] = [shell, "-o", "pipefail"]
    else:  # as in `su postgres -c LINE`, where the user's own shell reads it
        words[at] = words[at].removesuffix(call.line) + shlex.join((*BASH_WITH_PIPEFAIL, line))
    return words


def with_kept_pipefail(action: Mapping[str, Any], stored: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return an imported action whose pipes fail like those of the ``stored`` one, as JSON.

    An import advises adding ``pipefail`` to a job, so the next import must not remove it.
    """
    stored_argv = stored.get("argv") or ()
    argv = action.get("argv") or ()
    pipes = storing_pipes(argv) if any("pipefail" in word for word in stored_argv) else []
    command = _with_pipefail_shell(argv, pipes) if pipes else None
    if command is None:
        return action
    if _without_exits(command) == _without_exits(stored_argv):
        return {**action, "argv": list(stored_argv)}
    # The line has changed. If it also needs `|| exit`, leave its trap, so that the import warns.
    return action if any(pipe.is_followed for pipe in pipes) else {**action, "argv": command}


def _without_exits(argv: Sequence[str]) -> list[str]:
    return [word.replace(" || exit", "") for word in argv]
