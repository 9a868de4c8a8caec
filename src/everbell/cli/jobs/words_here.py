"""Finds the words of a typed command that name files of the current directory."""

import glob
import os
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from everbell.domain.jobs.programs import SEARCHED_LENGTH
from everbell.domain.shell.calls import shell_calls
from everbell.domain.shell.lines import read_line

WORDS_MAX = 200
"""How many words of a command are looked up."""


class _Word(NamedTuple):
    text: str
    is_expanded: bool = False
    """Whether a shell expands it. In `find /srv -name '*.log'`, the pattern is the program's."""

    @property
    def first_part(self) -> str:
        return self.text.removeprefix("./").partition(os.sep)[0]


def word_here(argv: Sequence[str]) -> str:
    """Return a word whose path begins in this directory; "" = there is none."""
    for word in islice(_words(argv), WORDS_MAX):
        first_part = word.first_part
        if first_part in {"", os.curdir, os.pardir}:
            is_here = bool(word.text.strip("./")) and word.text[0] == "." and _exists(word.text)
        else:
            # A pattern needs no match today: `rm -f *.tmp` must not get the home.
            is_here = _exists(first_part) or (word.is_expanded and _is_pattern(first_part))
        if is_here:
            return word.text
    return ""


def has_dot(argv: Sequence[str]) -> bool:
    """Return whether a word is `.` or `..`, or a path that begins with one."""
    first_parts = (word.text.partition(os.sep)[0] for word in islice(_words(argv), WORDS_MAX))
    return not {os.curdir, os.pardir}.isdisjoint(first_parts)


def _is_pattern(text: str) -> bool:
    has_other_meaning = text.startswith(("-", "~")) or "$" in text or "`" in text  # as in `$?`
    return glob.has_magic(text) and not has_other_meaning


def _exists(path: str) -> bool:
    return os.path.lexists(path)  # unlike `Path`, it accepts a word that is too long for a name


def _words(argv: Sequence[str]) -> Iterator[_Word]:
    """Yield the words that may be paths, including those in a shell's text before its `cd`."""
    calls = list(shell_calls(argv))
    line_positions = {call.line_at for call in calls}
    yield from _paths([_Word(word) for at, word in enumerate(argv) if at not in line_positions])
    for call in calls:
        for command in read_line(call.line[:SEARCHED_LENGTH]).commands:
            yield from _paths([_Word(word.value, word.is_expanded) for word in command.words])
            yield from (_Word(redirection.target.value) for redirection in command.redirections)
            if command.program == "cd":
                return


def _paths(words: Sequence[_Word]) -> Iterator[_Word]:
    """Yield the words of one command, and the values in words such as `--file=a.ini`."""
    for at, word in enumerate(words):
        if at == 0 and os.sep not in word.text:
            continue  # such a program is looked up in the PATH
        yield word
        if value := word.text.partition("=")[2]:
            yield _Word(value)
