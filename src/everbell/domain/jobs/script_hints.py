"""Hints about the everyday traps of commands and scripts: pipes, buffers and redirected output."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from msgspec.structs import asdict

from everbell.domain.job import Action
from everbell.domain.secrets.shell_text import shell_texts

SEARCHED_LENGTH = 20_000
_NOT_CODE = re.compile(r"""\\.|'[^']*'?|"(?:\\.|[^"\\])*"?|(?<!\S)#[^\n]*""", re.DOTALL)
_CASE_PATTERN = re.compile(r"(?:\bin|;;)\s[^();]{1,200}\)")
_PRINTS = re.compile(r"\b(?:echo|printf|yes)\b[^|;&\n]{0,200}\|(?!\|)")
_PIPE = re.compile(r"(?<![|>])\|(?!\|)")
_REDIRECT = re.compile(r">>? {0,9}([\w/.~$][^\s;&|<>()]{0,200})")
_PYTHON = re.compile(r"\bpython[\d.]{0,9}(?!\S)|\.py\b")
_UNBUFFERED = re.compile(r"\bpython[\d.]{0,9} -[A-Za-z]{0,9}u|PYTHONUNBUFFERED")


class Program(NamedTuple):
    """What a job starts: its command line, the texts that a shell reads, and its variables."""

    line: str
    shell_texts: Sequence[str]
    variables: Collection[str]

    @property
    def shell_code(self) -> str:
        """The texts for shells, without quoted parts and comments."""
        return _NOT_CODE.sub("''", "\n".join(self.shell_texts)[:SEARCHED_LENGTH])


def program_of(action: Action | Mapping[str, Any]) -> Program | None:
    """Return what an action, or its public form, starts; None = no command and no script."""
    fields = action if isinstance(action, Mapping) else asdict(action)
    variables = fields.get("env") or ()
    if argv := fields.get("argv"):
        return Program(" ".join(argv), list(shell_texts(argv)), variables)
    if not (text := fields.get("text")):
        return None
    shebang = text[2:].partition("\n")[0] if text.startswith("#!") else ""
    line = fields.get("interpreter") or shebang or "sh"
    return Program(line, list(shell_texts([*line.split(), "-c", text])), variables)


def hides_failures(action: Action) -> bool:
    """Return whether an action has a pipe of which only the last program's exit code counts."""
    program = program_of(action)
    if program is None:
        return False
    if re.search("pipefail|PIPESTATUS", " ".join((program.line, *program.shell_texts))):
        return False
    return bool(_PIPE.search(_PRINTS.sub("", _CASE_PATTERN.sub("", program.shell_code))))


def silence_hint(action: Action | Mapping[str, Any], state: str) -> str:
    """Return why a run in this state may have no output; "" = nothing suggests a reason."""
    program = program_of(action)
    is_cut_short = state in {"running", "timed_out", "cancelled", "lost"}
    if program is None or not (is_cut_short or state in {"failed", "succeeded"}):
        return ""
    code = program.shell_code
    if files := _REDIRECT.findall(code):
        return f"the job redirects output to {files[-1]}"
    words = " ".join((program.line, code, *program.variables))
    if is_cut_short and _PYTHON.search(words) and not _UNBUFFERED.search(words):
        return (
            "a Python script keeps what it prints in a buffer, which is lost if the script is"
            " stopped; to see each line at once, give the job the variable `PYTHONUNBUFFERED=1`"
        )
    return ""
