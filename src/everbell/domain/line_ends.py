"""Reads text whose lines end with a carriage return alone (CR-only), as some editors save it.

Parsers know LF and CRLF. To them, a CR-only file is one line, and if that line begins with a
comment, the whole file seems empty.
"""

import re


def is_cr_only(text: str) -> bool:
    """Return whether carriage returns separate the lines. A shell may have added a final LF."""
    lines = text.rstrip("\n")
    return "\r" in lines and "\n" not in lines


def with_newlines(text: str) -> str:
    """Return CR-only text with LF. Other text is unchanged, because a CR there may be data."""
    return re.sub(r"\r(?!\n)", "\n", text) if is_cr_only(text) else text


def undecodable_line(error: UnicodeDecodeError) -> int:
    """Return the line (from 1) of the first byte that couldn't be decoded."""
    before = error.object[: error.start].decode(error.encoding, "replace")
    return with_newlines(before).count("\n") + 1
