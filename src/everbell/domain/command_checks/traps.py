"""The commands and scripts whose run can succeed without doing its work. Pure.

A new *trap* that a person writes is refused. An import, an export or a restore keeps its traps,
because those jobs have run like that for years. Their plan and `doctor` list them, with the edit.
"""

import shlex
from collections.abc import Collection, Hashable, Iterator, Sequence
from typing import Literal, NamedTuple

from everbell.domain.attempts.shebang import read_shebang
from everbell.domain.command_checks.directory_needs import directory_need
from everbell.domain.command_checks.pipes import BASH_WITH_PIPEFAIL, corrected, storing_pipes
from everbell.domain.errors import FieldProblem
from everbell.domain.hint_codes import not_on_pages, restated
from everbell.domain.jobs.actions import Action, ScriptAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.job_rules import actions_of
from everbell.domain.jobs.program_defaults import accepts_errors, has_first_line
from everbell.domain.jobs.programs import SEARCHED_LENGTH, command_with_text
from everbell.domain.messages import Do, Message, Text
from everbell.domain.projects.hints import project_flag
from everbell.domain.secrets.command_passwords import without_passwords
from everbell.domain.shell.calls import shell_calls
from everbell.domain.shell.lines import read_line

_PORTABLE_REDIRECTIONS = {"&>": "> FILE 2>&1", "&>>": ">> FILE 2>&1"}
_SHOWN_COMMAND_MAX = 1000
_WITHOUT_BASH = "Without bash, as on Alpine, begin the text with `set -o pipefail;`"
_ACCEPTING = "To accept a failure, write `{ PROGRAM || true; } |`"


class Trap(NamedTuple):
    """One trap of a job. ``problem`` continues a sentence whose subject is the job or its field."""

    kind: Literal["pipe", "directory", "redirection", "interpreter", "early_exit"]
    pointer: str
    identities: frozenset[Hashable]
    """What makes it the same trap after an edit of the job, such as the words of its pipes."""
    problem: str
    advice: str
    command: Sequence[str] | None = None
    """The job's command without the trap; None = there is only the ``advice``."""

    def refusal(self) -> FieldProblem:
        """Return the error for a job that a person has just written."""
        hint = self.advice if self.command is None else f"use: {shlex.join(self.command)}"
        if self.kind == "pipe":
            hint += f"\n{_WITHOUT_BASH}. {_ACCEPTING}"
        return FieldProblem(self.pointer, self.problem, hint=hint)

    def fix(self, job_name: str, project: str) -> Text:
        """Return what to do about a stored job. ``project`` is a ``hint_project``."""
        edit = Do(f"job edit {shlex.quote(job_name)}{project_flag(project)}")
        if self.kind == "directory" and self.pointer.startswith("/action"):
            return Message(
                "give it a directory", not_on_pages(t" with `{edit.plus(' --cwd DIR')}`")
            )
        command = shlex.join(self.command or ())
        # People paste such advice into bug reports. And its own backticks must enclose it.
        is_showable = without_passwords(command) == command and not set("`\n") & set(command)
        if not (command and is_showable):
            return self.advice
        fix = edit.plus(f" -- {command}")
        return restated(t"fix it with `{fix}`", f"change its command to `{command}`")


def new_traps(
    definition: Definition, stored: Definition | None, interpreters: Collection[str]
) -> list[Trap]:
    """Return the traps of a job that it didn't have as ``stored``; None = all of them.

    ``interpreters`` are those that the settings allow.
    """
    if stored is not None and _texts(stored) == _texts(definition):
        return []
    traps = list(_traps(definition, interpreters))
    if stored is None or not traps:
        return traps
    known = {(trap.kind, one) for trap in _traps(stored, interpreters) for one in trap.identities}
    return [trap for trap in traps if any((trap.kind, one) not in known for one in trap.identities)]


def _texts(definition: Definition) -> tuple[object, ...]:
    return definition.action, definition.check, definition.expect


def _traps(definition: Definition, interpreters: Collection[str]) -> Iterator[Trap]:
    expect = definition.expect
    notices_failure = expect is not None and bool(
        expect.text or expect.no_text or expect.min_duration_s
    )
    if not notices_failure:
        yield from _pipe_traps(definition.action)
    if has_first_line(definition.action) and accepts_errors(definition):
        problem = (
            "stops at its first error, so an accepted exit code can hide that the rest didn't run"
        )
        advice = "change the script's first line to `#!/bin/sh`"
        yield Trap("early_exit", "/action/text", frozenset({""}), problem, advice)
    for pointer, action in actions_of(definition):
        yield from _directory_traps(pointer, action)
        yield from _redirection_traps(pointer, action)
        yield from _interpreter_traps(pointer, action, interpreters)


def _text_pointer(pointer: str, action: Action) -> str:
    return f"{pointer}/text" if isinstance(action, ScriptAction) else f"{pointer}/argv"


def _pipe_traps(action: Action) -> Iterator[Trap]:
    argv = command_with_text(action)
    pipes = storing_pipes(argv)
    if not pipes:
        return
    if isinstance(action, ScriptAction) and pipes[0].call is not None:
        advice = "begin the script with the lines `#!/bin/bash` and `set -o pipefail`"
    else:
        advice = f"run the pipe with `{shlex.join(BASH_WITH_PIPEFAIL)} '...'`"
    if any(pipe.is_followed for pipe in pipes):
        advice += ", and put `|| exit` after the pipe"

    # A script isn't its own command, and neither is a crontab's line inside our wrapper for input.
    is_own_command = tuple(argv) == getattr(action, "argv", None)
    command = corrected(argv, pipes) if is_own_command else None
    if command is not None and len(shlex.join(command)) > _SHOWN_COMMAND_MAX:
        command = None
    problem = (
        f"has a pipe into {pipes[0].program}, which succeeds even if the program before it fails"
    )
    identities = frozenset(pipe.words for pipe in pipes)
    yield Trap("pipe", _text_pointer("/action", action), identities, problem, advice, command)


def _directory_traps(pointer: str, action: Action) -> Iterator[Trap]:
    need = directory_need(action)
    if need is None:
        return
    problem = f"gives `{need.path:.80}` to {need.program}, but names no directory"
    advice = "set the job's directory (`cwd`) to a full path, or use one in the command"
    identities = frozenset({(need.program, need.path)})
    yield Trap("directory", _text_pointer(pointer, action), identities, problem, advice)


def _redirection_traps(pointer: str, action: Action) -> Iterator[Trap]:
    calls = shell_calls(command_with_text(action))
    text = "\n".join(call.line for call in calls if call.shell_name in {"sh", "dash"})
    if "&>" not in text:  # much faster than parsing
        return
    line = read_line(text[:SEARCHED_LENGTH])
    misread = [
        (redirection.operator, command.program)
        for command in (line.commands if line.is_sure else ())
        for redirection in command.redirections
        if redirection.operator in _PORTABLE_REDIRECTIONS
    ]
    if not misread:
        return
    operators = sorted({operator for operator, _ in misread})
    found = " and ".join(f"`{operator}`" for operator in operators)
    portable = " and ".join(f"`{_PORTABLE_REDIRECTIONS[operator]}`" for operator in operators)
    problem = (
        f"has {found}, with which dash, the sh of Debian and Ubuntu, starts the program in the"
        " background and hides every failure"
    )
    pointer = _text_pointer(pointer, action)
    yield Trap("redirection", pointer, frozenset(misread), problem, f"write {portable} instead")


def _interpreter_traps(pointer: str, action: Action, allowed: Collection[str]) -> Iterator[Trap]:
    name = refused_interpreter(action, allowed)
    if name:
        problem = f"has a #! line for `{name:.80}`, which is not in execution.interpreters"
        advice = (
            "add it to that setting, or name an allowed `interpreter`"
            f" ({', '.join(sorted(allowed)) or 'there is none'})"
        )
        yield Trap("interpreter", f"{pointer}/text", frozenset({name}), problem, advice)


def refused_interpreter(action: Action, allowed: Collection[str]) -> str:
    """Return the interpreter of a script's `#!` line if it isn't allowed; "" otherwise."""
    if not isinstance(action, ScriptAction) or action.interpreter:
        return ""
    line = read_shebang(action.text)
    return "" if line is None or line.name in allowed else line.name
