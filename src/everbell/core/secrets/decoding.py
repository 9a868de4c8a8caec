r"""Rules out values that output can't contain, before ``search`` follows them byte by byte.

If output has any spelling of a value, its ``DecodedCopy`` has all ``sure_parts`` of the value. The
reverse isn't true: both drop the bytes about which readings can disagree, such as backslashes.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Iterable

from everbell.core.secrets.escapes import escapes_in

_PARTS_MAX = 4
"""Each part can cost a pass over the output, and the longest ones rule out the most."""

# A backslash in front of punctuation needs no decoding, because the copy drops all backslashes.
_ESCAPE = re.compile(
    rb"(%[0-9A-Fa-f][0-9A-Fa-f]"
    rb"|\\(?:x[0-9A-Fa-f][0-9A-Fa-f]|[abeEfnrtv]|[0-3][0-7]{2}"
    rb"|u[Dd][89ABab][0-9A-Fa-f]{2}\\u[Dd][C-Fc-f][0-9A-Fa-f]{2}"  # a surrogate pair
    rb"|u[0-9A-Fa-f]{4}|U00[01][0-9A-Fa-f]{5})"
    rb"|&(?:#[0-9]{1,8}|#[Xx][0-9A-Fa-f]{1,8}|[A-Za-z0-9]{2,31});)"
)
_ESCAPE_START = re.compile(rb"[\\%&]")
_ESCAPE_END = re.compile(rb"[#A-Za-z0-9]{0,31};|[Uux]?(?:0{0,2}[01])?[0-9A-Fa-f]{1,5}|[nrtv]|")
"""Matches at least as much of a text as can complete an escape that began in front of the text."""
_ESCAPE_MIDDLE = re.compile(rb"[#A-Za-z0-9]{1,31}")

# `+` can be a space. `\xe9` can be the byte E9, or é, which is C3 A9. So the copy has A9 for E9,
# and drops C2 and C3, and with them 82 and 83. Shells put quotes and backslashes around a quote.
_ALIKE = bytes.maketrans(b"+" + bytes(range(0xC0, 0x100)), b" " + bytes(range(0x80, 0xC0)))
_DROPPED = b"\\'\"\xc2\xc3\x82\x83"


class DecodedCopy:
    """Output in a form in which all spellings of a character are equal."""

    def __init__(self, output: bytes) -> None:
        self._output = output
        pieces = _ESCAPE.split(output)
        # The odd pieces are the escapes. With the cache, no Python code runs for most of them.
        pieces[1::2] = map(_meaning, pieces[1::2])
        self._decoded = b"".join(pieces).translate(_ALIKE, _DROPPED)

    def has_all(self, parts: Iterable[bytes]) -> bool:
        """Return whether the output has each of the ``sure_parts`` of a value."""
        for part in parts:
            if part in self._decoded:
                continue
            # Decoding loses a plain part that is inside an escape, such as `amp` in `&amp;`.
            is_inside_escape = _ESCAPE_MIDDLE.fullmatch(part) and part in self._output
            if not is_inside_escape:
                return False
        return True


def sure_parts(value: bytes) -> list[bytes]:
    """Return the longest parts of a value that each of its spellings leaves in a decoded copy."""
    parts = set()
    for piece in _ESCAPE_START.split(value):
        # After `100%`, the plain value `41abc` is decoded as `Abc`, so its beginning isn't sure.
        rest = _ESCAPE_END.sub(b"", piece, count=1)
        parts.add(rest.translate(_ALIKE, _DROPPED))
    return sorted(parts, key=len, reverse=True)[:_PARTS_MAX]


@functools.lru_cache(maxsize=4096)
def _meaning(written: bytes) -> bytes:
    """Return what an escape stands for. If it has two meanings, they are equal in the copy."""
    for escape in escapes_in(written):
        if escape.written == written:
            return escape.meaning
    return written
