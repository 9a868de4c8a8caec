"""Output reads as it does in a terminal, however it is split into chunks."""

import pytest

from everbell.ports.store import OutputChunk
from everbell.usecases.runs.output_lines import Splitter
from everbell.web.shared.log import shown

BAR = b"".join(b"\rsent %d of 900" % n for n in range(901))


@pytest.mark.parametrize("size", [1, 7, 4000, 100_000])
@pytest.mark.parametrize(
    ("output", "text"),
    [
        (BAR + b"\rerror: connection lost", "error: connection lost"),
        (BAR + b"\r\x1b[Kerror: connection lost\r", "error: connection lost"),
        (BAR + b"\r\x1b[?25h", "sent 900 of 900"),
        (b"x" * 9000 + b"\rdone", "done"),
        (b"copying 10%\b\b\b99%\b\b\b", "copying 99%"),
        (b"." * 9000 + b"disk full", "." * 4291 + "disk full"),
    ],
    ids=["error", "erased", "cursor", "long state", "backspaces", "dots"],
)
def test_a_line_shows_its_last_state_and_its_end(output, text, size):
    splitter, data, lines = Splitter(), output + b"\n", []
    for at in range(0, len(data), size):
        part = data[at : at + size]
        chunk = OutputChunk(key=None, attempt=1, offset=at, stream="out", at_us=0, data=part)
        lines += splitter.feed(chunk)
    [it] = shown(lines)
    assert "".join(piece for _, piece in it.pieces) + it.end == text
