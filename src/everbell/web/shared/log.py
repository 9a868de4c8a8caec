"""Shows lines of output as text, with the colors of a terminal."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from everbell.domain.attempts.terminal import last_drawn
from everbell.usecases.runs.output_lines import Line

LINES = 300
BYTES = 12_000
"""The most that a page shows at once. HTML escaping can turn one byte into six characters."""

# A terminal's escape sequence: for color and style (ESC [ 31 m), any other ESC [ sequence, or an
# ESC ] command such as a window title. Only the first form fills the group, with its codes.
_ESCAPE = re.compile(r"\x1b(?:\[([0-9;:]*)m|\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\))")
_PIECES = 40
"""A line with more changes of color has none."""
_EXTENDED = {"5": 1, "2": 3}
"""How many numbers follow each form of a color from a larger palette."""


class Shown(NamedTuple):
    """A line of output, prepared for a page."""

    line: Line
    pieces: list[tuple[str, str]]  # CSS classes and text
    is_open: bool  # its newline hasn't arrived yet
    end: str  # for a line that is too long, the tail of what was cut off; otherwise ""


def shown(lines: Sequence[Line], last: Line | None = None) -> list[Shown]:
    """Return lines for a page; ``last`` is one that hasn't ended."""
    shown_lines = []
    style = ("", "")
    all_lines = [*lines, last] if last else lines
    for line in all_lines:
        # `rest` alternates between an escape's codes (None = not a color) and the text after it.
        first, *rest = _ESCAPE.split(_text(line.data))
        pieces = [(" ".join(style).strip(), first)]
        for codes, piece in zip(rest[::2], rest[1::2], strict=True):
            if codes is not None:
                style = _styled(style, codes)
            pieces.append((" ".join(style).strip(), piece))
        pieces = [(classes, piece) for classes, piece in pieces if piece]
        if len(pieces) > _PIECES:
            pieces = [("", "".join(piece for _, piece in pieces))]
        end = _ESCAPE.sub("", _text(line.end)) if line.end else ""
        shown_lines.append(Shown(line, pieces, line is last, end))
    return shown_lines


def _text(data: bytes) -> str:
    """Return the last state of a line: progress bars go back with returns and backspaces."""
    text = data[last_drawn(data) :].decode(errors="replace").replace("\r", "")
    if "\b" not in text:
        return text
    cells = list[str]()
    column = 0
    for character in text:
        if character == "\b":
            column = max(0, column - 1)
        else:
            cells[column : column + 1] = [character]  # a slice also appends at the end
            column += 1
    return "".join(cells)


def _styled(style: tuple[str, str], codes: str) -> tuple[str, str]:
    """Return the classes for color and weight after an SGR sequence."""
    color, weight = style
    numbers = iter(codes.split(";"))
    for text in numbers:
        code = text.lstrip("0")
        # "" resets everything, and 39 the color. 1 and 22 switch bold on and off. 38 and 48 choose
        # from a larger palette, which isn't shown. 30 to 37 and 90 to 97 are the basic colors.
        if code in {"38", "48"}:
            for _ in range(_EXTENDED.get(next(numbers, ""), 0)):
                next(numbers, "")
        if code in {"", "38", "39"}:
            color = ""
        if code in {"", "1", "22"}:
            weight = "bold" if code == "1" else ""
        if len(code) == 2 and code[0] in "39" and code[1] in "01234567":
            color = f"a{code[1]}"
    return color, weight
