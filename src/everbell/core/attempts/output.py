"""Reads the output of a run as text."""

from __future__ import annotations

import re
from collections.abc import Iterable

from everbell.domain.attempts.terminal import last_drawn
from everbell.domain.hidden import HIDDEN
from everbell.ports.output import OutputChunk

_ESCAPE = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)|[ -/]+[0-~])")
_CONTROL = re.compile(rf"[\x00-\x08\x0b-\x1f{HIDDEN}]")


def end_of_text(chunks: Iterable[OutputChunk], most_bytes: int) -> str:
    """Return the end of a run's output as text, without its result."""
    data = b"".join(chunk.data for chunk in chunks if chunk.stream != "result")[-most_bytes:]
    return data.decode("utf-8", "replace").lstrip("\ufffd")


def has_invisible(output: bytes) -> bool:
    """Return whether output has characters that ``readable`` removes."""
    return _CONTROL.search(output.decode(errors="replace")) is not None


def readable(output: str) -> str:
    """Return output as a terminal shows it: without color codes and overwritten progress bars."""
    return "\n".join(map(_line, _ESCAPE.sub("", output).split("\n")))


def _line(written: str) -> str:
    """Return a line as it looks after its carriage returns and backspaces."""
    data = written.encode(errors="replace")
    first, *rest = data[last_drawn(data) :].partition(b"\r")[0].decode().split("\b")
    characters = list(first)
    for part in rest:
        characters[-1:] = part
    return _CONTROL.sub("", "".join(characters))
