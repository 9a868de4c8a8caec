"""Why a command or script may have printed nothing: a redirection, or Python's buffer. Pure."""

import re
from collections.abc import Mapping
from typing import Any

from everbell.domain.jobs.actions import Action
from everbell.domain.jobs.programs import PYTHON, TO_FILE, is_unbuffered, program_of
from everbell.domain.runs.states import BEGUN, CUT_SHORT

MAX_FILE_NAME = 200
_UNBUFFERED = re.compile(r"\bpython[\d.]{0,9} -[A-Za-z]{0,9}u|PYTHONUNBUFFERED")


def silence_hint(action: Action | Mapping[str, Any], state: str) -> str:
    """Return why a run in this state may have no output; "" = nothing suggests a reason."""
    program = program_of(action)
    is_cut_short = state in CUT_SHORT
    if program is None or state not in BEGUN:
        return ""
    commands = program.commands()
    if commands is None:
        return ""
    files = [
        redirection.target.text
        for command in commands
        for redirection in command.redirections
        if redirection.operator in TO_FILE
    ]
    if files:
        return f"the job redirects output to {files[-1][:MAX_FILE_NAME]}"
    if not is_cut_short or is_unbuffered(program):
        return ""
    in_shell = (word.value for command in commands for word in command.assignments + command.words)
    words = " ".join((program.line, *in_shell, *program.variables))
    if PYTHON.search(words) and not _UNBUFFERED.search(words):
        return (
            "a Python script keeps what it prints in a buffer, which is lost if the script is"
            " stopped; to see each line at once, give the job the variable `PYTHONUNBUFFERED=1`"
        )
    return ""
