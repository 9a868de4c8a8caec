"""Reads the output of a run as text, for messages, for following jobs, and to hide secrets.

Output is stored as the program wrote it, with the codes that color text or redraw a line.
"""

import re
from collections.abc import Iterable

from everbell.domain.attempts.terminal import last_drawn
from everbell.domain.hidden import HIDDEN
from everbell.ports.output import OutputChunk

_ESCAPE = re.compile(
    r"\x1b(?:"
    r"\[[0-?]*[ -/]*[@-~]"  # colors and movements of the cursor
    r"|\][^\x07\x1b\n]*(?:\x07|\x1b\\)"  # window titles and links
    r"|[ -/]+[0-~]"  # choices of a character set
    r")"
)
_CONTROL = re.compile(rf"[\x00-\x08\x0b-\x1f{HIDDEN}]")
"""Characters that a terminal doesn't show, except tabs and line feeds."""


def end_of_text(chunks: Iterable[OutputChunk], most_bytes: int) -> str:
    """Return the end of a run's output as text, without its result."""
    data = b"".join(chunk.data for chunk in chunks if chunk.stream != "result")
    text = data[-most_bytes:].decode("utf-8", "replace")
    return text.lstrip("\ufffd")  # the cut may have split a character


def has_invisible(output: bytes) -> bool:
    """Return whether output has characters that ``readable`` removes."""
    return _CONTROL.search(output.decode(errors="replace")) is not None


def readable(output: str) -> str:
    """Return output as a terminal shows it: without color codes and overwritten progress bars."""
    lines = _ESCAPE.sub("", output).split("\n")
    return "\n".join(map(_line, lines))


def _line(written: str) -> str:
    """Return a line as it looks after its carriage returns and backspaces."""
    data = written.encode(errors="replace")
    # Each carriage return starts the line again, so only the last text that was drawn counts.
    last_text = data[last_drawn(data) :]
    # Any further carriage return is followed only by spaces and escape sequences.
    drawn, _, _ = last_text.partition(b"\r")
    first, *after_backspaces = drawn.decode().split("\b")
    characters = list(first)
    for part in after_backspaces:
        characters[-1:] = part  # each backspace removes the character before it
    return _CONTROL.sub("", "".join(characters))
