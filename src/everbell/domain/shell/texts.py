"""Finds all text in a command that a shell executes. Pure."""

from collections.abc import Iterator, Sequence
from itertools import pairwise

from everbell.domain.digits import whole_number
from everbell.domain.shell.calls import shell_calls
from everbell.domain.shell.lines import read_line


def shell_texts(argv: Sequence[str]) -> Iterator[str]:
    """Yield the lines for shells, and the arguments that those lines run as further lines."""
    for call in shell_calls(argv):
        yield call.line
        # The words after the line are $0, $1 and so on. Most lines have none.
        if not call.parameter_count:
            continue
        for position in _executed_positions(call.line):
            word_at = call.line_at + 1 + position
            yield from argv[word_at : word_at + 1]


def _executed_positions(line: str) -> set[int]:
    """Return the numbers of the parameters that come after ``eval`` or ``-c``, as ``"$1"`` may."""
    numbers: set[int | None] = set()
    for command in read_line(line).commands:
        for previous, word in pairwise(command.words):
            if previous.value in {"-c", "eval"}:
                numbers.update(whole_number(name) for name in word.parameters)
    return {number for number in numbers if number is not None}
