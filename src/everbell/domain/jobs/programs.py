"""What a command or a script starts: its command line, its interpreter and its shell texts."""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from msgspec.structs import asdict

from everbell.domain.attempts.shebang import read_shebang
from everbell.domain.jobs.actions import Action
from everbell.domain.jobs.shell_arguments import WITH_INPUT
from everbell.domain.shell.lines import Command, read_line
from everbell.domain.shell.texts import shell_texts

SEARCHED_LENGTH = 20_000
TO_FILE = frozenset({">", ">>", ">|", "&>", "&>>"})
PYTHON = re.compile(r"\bpython[\d.]{0,9}(?!\S)|\.py\b")
_PREPARATIONS = frozenset({"", "cd", ".", "source", "export", "set"})


class Program(NamedTuple):
    """What a job starts: its command line, the texts that a shell reads, and its variables."""

    line: str
    shell_texts: Sequence[str]
    variables: Collection[str]
    is_in_container: bool = False

    def commands(self) -> tuple[Command, ...] | None:
        """Return the first commands in the texts for shells; None = they can't be read for sure."""
        line = read_line("\n".join(self.shell_texts)[:SEARCHED_LENGTH])
        return line.commands if line.is_sure else None


def program_of(action: Action | Mapping[str, Any]) -> Program | None:
    """Return what an action, or its public form, starts; None = no command and no script."""
    fields = action if isinstance(action, Mapping) else asdict(action)
    variables = fields.get("env") or ()
    if argv := fields.get("argv"):
        return Program(" ".join(argv), list(shell_texts(argv)), variables, "container" in fields)
    if not (text := fields.get("text")):
        return None
    line = fields.get("interpreter") or interpreter_of(text)
    return Program(line, list(shell_texts([*line.split(), "-c", text])), variables)


def command_with_text(action: Action) -> Sequence[str]:
    """Return an action's command line; a script becomes ``INTERPRETER -c TEXT``."""
    if text := getattr(action, "text", ""):
        interpreter = getattr(action, "interpreter", "") or interpreter_of(text)
        return [*interpreter.split(), "-c", text]
    argv: Sequence[str] = getattr(action, "argv", ())
    match argv:
        # A crontab line with input after `%` is stored inside a wrapper that pipes that input to
        # it. Return the line itself.
        case [_, "-c", wrapper, shell, line, _] if wrapper == WITH_INPUT:
            return [shell, "-c", line]
    return argv


def interpreter_of(script: str) -> str:
    """Return the command that runs a script whose job names no interpreter."""
    line = read_shebang(script)
    return "sh" if line is None else f"{line.program} {line.argument}".strip()


def runs_python_unbuffered(action: Action) -> bool:
    """Return whether a job visibly runs only Python, and all that it prints goes to the log.

    Other jobs keep Python's buffer. Without it, a large export is slower, and parallel programs
    that write to one file or pipe mix their output within a line.
    """
    if not PYTHON.search(" ".join(command_with_text(action))[:SEARCHED_LENGTH]):
        return False  # this saves most runs the search for shells
    program = program_of(action)
    return program is not None and is_unbuffered(program)


def is_unbuffered(program: Program) -> bool:
    """Return whether a node switches off Python's buffer for a program."""
    if program.is_in_container:
        return False
    if not program.shell_texts:
        return bool(PYTHON.search(program.line))
    commands = program.commands()
    return commands is not None and all(map(_is_python_for_the_log, commands))


def _is_python_for_the_log(command: Command) -> bool:
    is_redirected = any(redirection.operator in TO_FILE for redirection in command.redirections)
    if is_redirected or command.separator in {"|", "|&"} or command.blocks:
        return False
    is_preparation = command.program in _PREPARATIONS or command.argv == ["exec"]
    return is_preparation or bool(PYTHON.search(" ".join(command.argv)))
