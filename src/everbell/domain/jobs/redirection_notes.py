"""The note about bash's ``&>`` in a text for ``sh``, where it can hide every failure. Pure."""

from __future__ import annotations

from everbell.domain.job import Definition
from everbell.domain.jobs.job_rules import actions_of
from everbell.domain.jobs.script_hints import SEARCHED_LENGTH, command_with_text
from everbell.domain.shell.calls import shell_calls
from everbell.domain.shell.lines import read_line

_PORTABLE = {"&>": "> FILE 2>&1", "&>>": ">> FILE 2>&1"}


def redirection_notes(old: Definition | None, new: Definition) -> list[str]:
    """Return a note if a job gains ``&>`` or ``&>>``; ``old`` is None if the job is new."""
    operators = _misread_operators(new)
    if not operators or (old is not None and operators <= _misread_operators(old)):
        return []
    found = " and ".join(f"`{operator}`" for operator in sorted(operators))
    advice = " and ".join(f"`{_PORTABLE[operator]}`" for operator in sorted(operators))
    note = (
        f"job `{new.name:.80}` has {found}: dash, the sh of Debian and Ubuntu, then starts the"
        f" program in the background, which hides every failure; write {advice} instead"
    )
    return [note]


def _misread_operators(definition: Definition) -> set[str]:
    operators: set[str] = set()
    for _, action in actions_of(definition):
        calls = shell_calls(command_with_text(action))
        text = "\n".join(call.line for call in calls if call.shell_name in {"sh", "dash"})
        if "&>" not in text:  # much faster than parsing
            continue
        line = read_line(text[:SEARCHED_LENGTH])
        for command in line.commands if line.is_sure else ():
            operators.update(redirection.operator for redirection in command.redirections)
    return operators & _PORTABLE.keys()
