"""Finds the program of a command or a script."""

from __future__ import annotations

import difflib
import os
import re
import shlex
import shutil
import sys
from typing import NamedTuple

from everbell.config.schema import Execution
from everbell.domain.attempts.shebang import read_shebang
from everbell.domain.errors import (
    Bug,
    FieldProblem,
    MissingInProcess,
    RefusedError,
    ValidationError,
)
from everbell.domain.job import Action, CommandAction, ScriptAction
from everbell.domain.jobs.kinds import check_action
from everbell.executors.process import environment
from everbell.executors.process.users import User, find_user

NOT_A_PROGRAM = "it is not a program for this system and has no #! line"
_SHELL_LINE = re.compile(r"[\s|&;<>]")


def find_program(name: str, path: str, cwd: str | None) -> str:
    """Return the full path of a program: searched in ``path``, or relative to ``cwd``.

    Raises RefusedError if it isn't executable, MissingInProcess if it doesn't exist.
    """
    if _SHELL_LINE.search(name) and not os.path.exists(name):  # noqa: PTH110
        hint = f"a pipe, a redirection or several words need a shell: sh -c {shlex.quote(name)}"
        raise RefusedError(f"{name[:100]!r} is a shell command, not a program", hint=hint)
    if os.sep not in name:
        found = shutil.which(name, path=path)
        if found is None:
            raise MissingInProcess(
                f"no program {name!r} on this node", hint="install it, or give its full path"
            )
        return os.path.abspath(found)  # noqa: PTH100 - a Path would resolve nothing more
    full = os.path.abspath(os.path.join(cwd or os.curdir, name))  # noqa: PTH100, PTH118
    if os.path.isdir(full):  # noqa: PTH112
        raise RefusedError(f"{full} is a directory, not a program", hint="name the program in it")
    if not os.path.isfile(full):  # noqa: PTH113
        raise MissingInProcess(
            f"no program {full} on this node", hint="install it, or fix the path"
        )
    if not os.access(full, os.X_OK):
        raise RefusedError(f"{full} is not executable", hint=f"chmod +x {full}")
    return full


def check_format(program: str) -> None:
    """Refuse a text file without a ``#!`` line. The kernel would refuse it in each run.

    Raises RefusedError. Files that are executable but not readable aren't checked.
    """
    if sys.platform != "linux":
        return  # programs have other formats there
    try:
        # If a named pipe has replaced the program meanwhile, it must not block the event loop.
        file = os.open(program, os.O_RDONLY | os.O_NONBLOCK)
        try:
            start = os.read(file, 5)
        finally:
            os.close(file)
    except OSError:
        return
    if not start.startswith((b"#!", b"\x7fELF\x01", b"\x7fELF\x02")):
        raise RefusedError(
            f"{program} can't be started: {NOT_A_PROGRAM}",
            hint="begin it with a line like #!/bin/sh, or name its interpreter first",
        )


class Program(NamedTuple):
    """The ``file`` to start, the arguments before the job's own, and a script's interpreter."""

    file: str
    argv: tuple[str, ...]
    interpreter: str = ""


def check_command(settings: Execution, action: Action) -> None:
    """Raise ValidationError for an invalid field, RefusedError for a missing program."""
    found = process_action(action)
    check_action(found)
    check_format(program_of(settings, found, find_user(settings, found, 0)).file)


def process_action(action: Action) -> CommandAction | ScriptAction:
    """Return an action that is a command or a script."""
    if not isinstance(action, CommandAction | ScriptAction):
        raise Bug(f"a command executor was given {type(action).__name__}")
    return action


def program_of(
    settings: Execution, action: CommandAction | ScriptAction, user: User | None
) -> Program:
    """Return what starts an action. Raises RefusedError, ValidationError (interpreter)."""
    environment.check_directory(action.cwd)
    path = environment.base_environment(settings, action, user)["PATH"]
    if isinstance(action, CommandAction):
        name = action.argv[0]
        return Program(find_program(name, path, action.cwd), (name,))
    return _interpreter(settings, action, path)


def _interpreter(settings: Execution, script: ScriptAction, path: str) -> Program:
    """Return the interpreter from the job or the ``#!`` line, or else ``sh``."""
    line = None if script.interpreter else read_shebang(script.text)
    if line is not None and line.name not in settings.interpreters:
        line = None  # programs of the first release rely on sh; the API warns
    name = script.interpreter or (line.name if line else "sh")
    program = settings.interpreters.get(name)
    if program is None:
        raise _unknown(settings, name)
    try:
        if line is not None:
            # The exact program with its argument: `bash -e`, or the Python of an environment.
            words = (line.program, *([line.argument] if line.argument else ()))
            return Program(find_program(line.program, path, None), words, name)
        return Program(find_program(program, path, None), (name,), name)
    except RefusedError as error:
        if line is None and name == "python" and program == "python3" and sys.executable:
            return Program(sys.executable, (name,), name)
        raise type(error)(
            f"the interpreter {name!r} is missing on this node: {error.message}",
            hint=f"change the script's #! line, or install {line.program}"
            if line
            else f"install {program}, or set its path under execution.interpreters",
        ) from None


def _unknown(settings: Execution, name: str) -> ValidationError:
    known = tuple(sorted(settings.interpreters))
    close = difflib.get_close_matches(name, known, n=3)
    hint = f"allowed: {', '.join(known)}" if known else "execution.interpreters is empty"
    if close:
        hint = f"did you mean {close[0]}? {hint}"
    message = f"unknown interpreter {name!r}"
    problem = FieldProblem("/action/interpreter", message, hint=hint, code="unknown")
    return ValidationError(message, hint=hint, problems=(problem,), suggestions=tuple(close))
