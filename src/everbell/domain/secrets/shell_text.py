"""Finds the arguments of a command that a shell reads as its program, and secrets in them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from everbell.domain.secrets.references import REFERENCE_IN_TEXT

_SHELL = re.compile(r"(?:r?ba|da|a|r?z|[mlo]?k|pdk|t?c|fi|ya|po|hu|pw|elvi|xon)?sh[-.\d]*")
_CALLS_SHELL = frozenset({"su", "runuser", "flock", "script"})
"""Programs that hand the value of their option ``-c`` to a shell."""
_TEXT_OPTION = re.compile(r"-[A-Zabd-z]*c[A-Za-z]*|--?[Cc]ommand")
_TAKES_VALUE = re.compile(r"[-+][A-Za-z]*[oO]|--rcfile|--init-file")
_RUNS_ARGUMENT = re.compile(r'(?:\s-c|\beval)\s+"?\$(\d)')


def secrets_in_shell_text(argv: Sequence[str]) -> list[str]:
    """Return the names of secrets whose values a shell would execute.

    The shell may come after other programs, such as ``env`` or ``sudo``.
    """
    names = (name for text in shell_texts(argv) for name in REFERENCE_IN_TEXT.findall(text))
    return list(dict.fromkeys(names))


def shell_texts(argv: Sequence[str]) -> Iterator[str]:
    """Yield the texts for shells, in one pass over the arguments."""
    is_in_options = has_text = is_value = calls_shell = False
    for at, word in enumerate(argv):
        if calls_shell and (_TEXT_OPTION.fullmatch(argv[at - 1]) or word.startswith("--command=")):
            yield word
        elif is_in_options and (is_value or word.startswith(("-", "+"))):
            has_text |= bool(_TEXT_OPTION.fullmatch(word))
            is_value = not is_value and bool(_TAKES_VALUE.fullmatch(word))
        elif has_text:
            yield word
            # The arguments after the text are $0, $1 and so on.
            for number in set(_RUNS_ARGUMENT.findall(word)):
                yield from argv[at + 1 + int(number) : at + 2 + int(number)]
            is_in_options = has_text = False
        else:
            program = word.rpartition("/")[2]
            is_in_options = bool(_SHELL.fullmatch(program))
            calls_shell |= program in _CALLS_SHELL
