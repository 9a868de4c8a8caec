"""How a run's arguments reach a command, which may be a line for a shell. Pure.

After ``sh -c LINE``, further words become ``$0``, ``$1`` and so on. Unless the line reads them, the
shell silently drops them, so a run's argument ``--dry-run`` would have no effect. What we do with
that argument depends on the job's command::

    backup                  ->  backup --dry-run                     appended
    sh -c 'backup "$1"' sh  ->  sh -c 'backup "$1"' sh --dry-run     appended, and the line reads it
    sh -c 'backup'          ->  sh -c 'backup "$@"' sh --dry-run     the line is rewritten
    sh -c 'dump | gzip'     ->  sh -c 'dump | gzip' --dry-run        reported as ``unread``
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import NamedTuple

from everbell.domain.digits import whole_number
from everbell.domain.shell.calls import ShellCall, shell_calls
from everbell.domain.shell.lines import FUNCTION, Command, ShellLine, read_line
from everbell.domain.shell.words import Word

WITH_INPUT = 'printf %s "$2" | "$0" -c "$1"'
"""A shell command that passes its second argument as input to its first, like cron's ``%``."""

_NOT_PROGRAMS = frozenset({
    "!", ":", "[", "[[", "break", "cd", "continue", "eval", "exit", "export", "local", "read",
    "readonly", "return", "set", "shift", "test", "trap", "umask", "unset", "wait",
})  # fmt: skip
"""Commands of the shell itself, for which further words would be an error, or mean nothing."""
_BOTH_OUTPUTS = ("&>", "&>>")
"""For bash, these redirect both outputs. For dash, ``&`` ends the command, and a new one begins."""
_KNOW_BOTH_OUTPUTS = ("bash", "rbash", "zsh", "rzsh")


class Delivery(NamedTuple):
    """The command with the arguments, and those of them that its line doesn't read."""

    argv: tuple[str, ...]
    unread: tuple[str, ...] = ()


@dataclass(slots=True)
class _Reads:
    """The positions that a line reads: single ones, such as 1 for ``$1``, and all from one on."""

    positions: set[int] = field(default_factory=set)
    all_from: int | None = None

    def add_all_from(self, position: int) -> None:
        self.all_from = position if self.all_from is None else min(self.all_from, position)

    def includes(self, position: int) -> bool:
        is_in_rest = self.all_from is not None and position >= self.all_from
        return is_in_rest or position in self.positions


def deliver(argv: Sequence[str], arguments: Sequence[str]) -> Delivery:
    """Return a command with a run's arguments, rewriting a simple shell line to pass them on."""
    appended = (*argv, *arguments)
    call = next(shell_calls(argv), None) if arguments else None
    if call is None:
        return Delivery(appended)

    # `parameter_count` is how many words the line already gets: 0 = none, 1 = only `$0`. With None,
    # as for `flock FILE -c LINE`, further words can't reach the line at all. A program that
    # `takes_options`, such as `su`, would take `--dry-run` for itself.
    has_option = any(argument.startswith("-") for argument in arguments)
    if call.parameter_count is None or (call.takes_options and has_option):
        return Delivery(appended, unread=tuple(arguments))

    line = read_line(call.line)
    reads = _reads(call, line, last_position=call.parameter_count + len(arguments) - 1)
    reads_none = not reads.positions and reads.all_from is None
    # Rewrite the line only if it gets at most `$0`. Otherwise, "$@" would pass on the job's own
    # further words too.
    if reads_none and call.is_posix and call.parameter_count <= 1 and _is_one_program(line):
        return _passing_on(argv, arguments, call, line.commands[0])

    numbered = enumerate(arguments, start=call.parameter_count)
    unread = (argument for position, argument in numbered if not reads.includes(position))
    return Delivery(appended, tuple(unread))


def _is_one_program(line: ShellLine) -> bool:
    """Return whether a line is only a program with its words and redirections."""
    # Without `is_sure`, the parser may have misread the line.
    if not line.is_sure or len(line.commands) != 1:
        return False
    [command] = line.commands
    # `blocks` are the constructs around the command, such as an `if` or a subshell.
    if command.blocks or command.separator not in {"", ";", "\n"} or not command.words:
        return False
    if any(redirection.operator.startswith("<<") for redirection in command.redirections):
        return False
    # After `exec` alone, the first argument would be the program.
    if command.words[0].value in _NOT_PROGRAMS or command.argv == ["exec"]:
        return False
    # In a line such as `flock FILE -c '...'`, the next shell would drop the arguments.
    return next(shell_calls(command.argv), None) is None


def _passing_on(
    argv: Sequence[str], arguments: Sequence[str], call: ShellCall, command: Command
) -> Delivery:
    """Return the command with ``"$@"`` added to its line, which consists only of ``command``."""
    # Normally, "$@" goes after the last word or redirection.
    targets = [redirection.target for redirection in command.redirections]
    end = max(word.end for word in (*command.words, *targets))
    # dash reads `backup &> log` as `backup &` and then `> log`. So unless the shell is known to
    # have that operator, "$@" must go in front of it.
    if not call.shell_name.startswith(_KNOW_BOTH_OUTPUTS):
        first_end = command.words[0].end
        ambiguous_starts = (
            redirection.start
            for redirection in command.redirections
            if redirection.operator in _BOTH_OUTPUTS
        )
        end = min(ambiguous_starts, default=end)
        if end < first_end:  # as in `&> log backup`, where the program comes after the `&`
            end = command.words[-1].end

    line = f'{call.line[:end]} "$@"{call.line[end:]}'
    word = argv[call.line_at].removesuffix(call.line) + line  # keeps a prefix such as `--command=`
    # The first word after the line becomes `$0`, which "$@" leaves out. If the command has no such
    # word, add the shell's name, or the first argument would be lost.
    name = () if call.parameter_count else (call.shell,)
    rewritten = (*argv[: call.line_at], word, *argv[call.line_at + 1 :], *name, *arguments)
    return Delivery(rewritten)


def _reads(call: ShellCall, line: ShellLine, last_position: int) -> _Reads:
    """Return the positions that a line reads. One in a branch counts, though it may not run."""
    reads = _Reads()
    if any("0" in command.parameters for command in line.commands):
        reads.positions.add(0)
    # In a function, `$1` is the function's own argument. Only `$0` stays the line's.
    commands = [command for command in line.commands if FUNCTION not in command.blocks]
    always_run = set(_always_run(commands))
    has_unknown_shift = any(
        command.program == "shift" and (at not in always_run or _shift_count(command) is None)
        for at, command in enumerate(commands)
    )

    # After `shift 2`, `$1` is the third argument.
    shifted = 0
    for at, command in enumerate(commands):
        if _reads_all(call, command):
            reads.add_all_from(shifted + 1)
        for number in map(whole_number, command.parameters):
            if number and has_unknown_shift:  # as in a loop that takes one after another
                reads.add_all_from(shifted + number)
            elif number:
                reads.positions.add(shifted + number)
        if at in always_run and command.program == "shift":
            count = _shift_count(command) or 0
            if shifted + count <= last_position:  # otherwise it fails, and moves nothing
                shifted += count
        elif at in always_run and _replaces_arguments(command):
            break
    return reads


def _always_run(commands: Sequence[Command]) -> Iterator[int]:
    """Yield the numbers of the commands that run once, in the line's own shell."""
    previous_separator = ""
    for at, command in enumerate(commands):
        if command.blocks:
            continue
        is_joined = previous_separator in {"&&", "||", "|"} or command.separator in {"|", "&"}
        if not is_joined:
            yield at
        previous_separator = command.separator


def _shift_count(command: Command) -> int | None:
    """Return by how many positions ``shift`` moves the arguments; None = a variable decides."""
    return whole_number(command.argv[1]) if command.argv[1:] else 1


def _replaces_arguments(command: Command) -> bool:
    """Return whether a command is like ``set -- a b``."""
    words = command.argv[1:]
    if command.program != "set" or not words:
        return False
    return "--" in words or not words[0].startswith(("-", "+"))


def _reads_all(call: ShellCall, command: Command) -> bool:
    """Return whether a command reads all arguments."""
    names = {"@", "*"}
    if call.shell and (not call.is_posix or "zsh" in call.shell_name):
        names |= {"argv", "args"}
    if not names.isdisjoint(command.parameters) or command.program == "getopts":
        return True
    # We can't see whether a sourced file or an evaluated variable reads the arguments. If the
    # author has supplied a `$0`, as in `sh -c '. ./run.sh' sh`, assume that it does.
    evaluates_variables = command.program == "eval" and "$" in "".join(command.argv)
    if call.parameter_count and (command.program in {".", "source"} or evaluates_variables):
        return True
    # `for x; do ...` without `in` loops over the arguments.
    return command.program == "for" and "in" not in command.argv[2:3]


def replaced_variables(argv: Sequence[str]) -> set[str]:
    """Return the variables that a shell line sets before it reads them, as in ``MODE=prod run``."""
    replaced: set[str] = set()
    read: set[str] = set()
    lines = (read_line(call.line) for call in shell_calls(argv))
    for command in (command for line in lines if line.is_sure for command in line.commands):
        for assignment in _assignments(command):
            read.update(assignment.parameters)
            replaced |= {assignment.value.partition("=")[0]} - read
        read.update(command.parameters)
    return replaced


def _assignments(command: Command) -> list[Word]:
    """Return the words of a command that set variables, also after ``env`` or ``export``."""
    arguments = command.words[1:] if command.program in {"env", "export"} else ()
    return [*command.assignments, *takewhile(lambda word: "=" in word.value, arguments)]


def has_own_input(argv: Sequence[str]) -> bool:
    """Return whether a command is a crontab's line with input after ``%``."""
    return WITH_INPUT in argv
