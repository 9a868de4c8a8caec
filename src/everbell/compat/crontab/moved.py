"""Switches lines of a crontab off and on again, and leaves every other byte as it is.

A *move* switches a line off when a job takes it over. Someone may later put an edited form of that
line in its place. ``similar`` recognizes it, so that it isn't taken for a new line.

``system`` means that the crontab has a user column.
"""

import re
from collections.abc import Collection, Mapping, Sequence

import msgspec

from everbell.domain.shell.lines import Redirection, read_line

MARK = "#moved-to-everbell# "
"""Turns a line into a comment."""
MAX_PAIRS = 250_000
"""The most pairs of lines that are compared for similarity. With more, none counts as similar."""
MIN_LIKENESS = 0.75
"""Half of the words and the times must be equal, or three quarters of the words."""
# The start of a line that runs a command, unlike a comment or a variable.
ENTRY = re.compile(r"\s*[\d*@~-]")


def lines_of(data: bytes) -> list[str]:
    """Return the lines of a file, in any encoding."""
    return data.decode("latin-1").split("\n")


def switched_off(data: bytes, indexes: Collection[int]) -> bytes:
    """Return a crontab in which these lines, counted from 0, are comments."""
    lines = lines_of(data)
    for index in indexes:
        lines[index] = MARK + lines[index]
    return _joined(lines)


def switched_on(data: bytes, indexes: Collection[int]) -> bytes:
    """Return a crontab in which these lines, counted from 0, run again."""
    lines = lines_of(data)
    for index in indexes:
        lines[index] = lines[index].removeprefix(MARK)
    return _joined(lines)


def similar(gone: Sequence[str], new: Mapping[int, str], *, system: bool) -> dict[int, int]:
    """Return the new lines that are changed forms of lines that are gone.

    The result maps a key of ``new`` to an index in ``gone``.
    """
    if not gone or len(gone) * len(new) > MAX_PAIRS:
        return {}
    gone_parts = [_parts(line, system=system) for line in gone]
    pairs = []
    for index, line in new.items():
        parts = _parts(line, system=system)
        for number, old_parts in enumerate(gone_parts):
            likeness = _likeness(old_parts, parts)
            if likeness >= MIN_LIKENESS:
                pairs.append((-likeness, index, number))
    matched: dict[int, int] = {}
    taken = set()
    for _, index, number in sorted(pairs):
        if index not in matched and number not in taken:
            matched[index] = number
            taken.add(number)
    return matched


class _Parts(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a line. ``user`` is empty in a user's crontab."""

    times: list[str]
    user: list[str]
    words: frozenset[str]


def _parts(line: str, *, system: bool) -> _Parts:
    time_fields = 1 if line.lstrip().startswith("@") else 5
    command_at = time_fields + 1 if system else time_fields
    fields = line.split(maxsplit=command_at)
    command = "".join(fields[command_at:])
    return _Parts(
        times=fields[:time_fields],
        user=fields[time_fields:command_at],
        words=frozenset(command_words(command)),
    )


def command_words(command: str) -> list[str]:
    """Return the words of a command, without redirections that only discard or merge output."""
    line = read_line(command)
    if line.is_unclosed:
        return command.split()
    words = []
    for part in line.commands:
        words += [word.text for word in (*part.assignments, *part.words)]
        for redirection in part.redirections:
            if not _is_silencing(redirection):
                words += [redirection.operator, redirection.target.text]
        words.append(part.separator)
    if line.comment_starts:
        words.append(command[line.comment_starts[0] :])
    # A quoted text counts word by word, so that an edit inside it leaves a similar line.
    return " ".join(words).split()


def _is_silencing(redirection: Redirection) -> bool:
    if redirection.operator == ">&":
        return redirection.target.value == "1"
    return ">" in redirection.operator and redirection.target.value == "/dev/null"


def _likeness(old: _Parts, new: _Parts) -> float:
    """Return the share of equal words in two commands of one user, and 0.25 for equal times."""
    if old.user != new.user:
        return 0
    share = len(old.words & new.words) / max(len(old.words), len(new.words), 1)
    return share + 0.25 if old.times == new.times else share


def _joined(lines: list[str]) -> bytes:
    return "\n".join(lines).encode("latin-1")
