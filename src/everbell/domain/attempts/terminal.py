"""What a terminal shows of a line that a program draws several times."""

import re

_INVISIBLE = re.compile(rb"(?:\x1b\[[0-?]*+[ -/]*+[@-~]?|\x1b\Z|[ \t])*+")
"""Spaces and escape sequences, of which the last one may be incomplete."""


def last_drawn(line: bytes) -> int:
    """Return the offset of a line's last state: the last text after a carriage return, or 0."""
    end = len(line)
    while (return_at := line.rfind(b"\r", 0, end)) >= 0:
        if not _INVISIBLE.fullmatch(line, return_at + 1, end):
            return return_at + 1
        end = return_at
    return 0
