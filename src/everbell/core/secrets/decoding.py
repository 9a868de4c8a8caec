r"""A quick filter for masking secrets: rules out those that a run's output can't contain.

A program may print a secret's *value* with some characters escaped. ``open/sesame``,
``open%2Fsesame`` and ``open\/sesame`` are three *spellings* of one value. The exact search, in the
module ``search``, tries them byte by byte, which is slow. So we first decode a copy of the output,
and look in it for the value's *sure parts*: pieces that survive decoding in every spelling.

If a sure part is missing, the output doesn't have the value. The reverse isn't true, because the
copy and the parts both drop the bytes that are ambiguous, such as backslashes.
"""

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
"""Matches the beginning of a text if it could be the rest of an escape: ``amp;`` after ``&``,
``41`` or ``u00e9`` after ``%`` or a backslash, or ``n`` after a backslash. It may match too much,
which only shortens a sure part."""
_ESCAPE_MIDDLE = re.compile(rb"[#A-Za-z0-9]{1,31}")
"""Matches a text that could be inside an escape."""

# Where output has two meanings, these tables for `bytes.translate` make the meanings equal:
# - `+` can be itself or a space, so it becomes a space.
# - `\xe9` can be the byte E9, or the character é, which is C3 A9 in UTF-8. Both become A9: bytes
#   from C0 up are lowered by 0x40, and UTF-8's first bytes C2 and C3 are dropped.
# - `\xc2` can then be a dropped byte, or the character C3 82, so 82 is dropped too. Likewise 83.
# - Shells write a quote with further quotes and backslashes around it, so all of those are dropped.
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
    # A backslash, `%` or `&` in the value may be decoded as an escape, so split the value there.
    for piece in _ESCAPE_START.split(value):
        # A piece's beginning may be decoded together with the text in front of it. If the output
        # has `100%` and then the value `41abc`, the copy has `100Abc`. So drop such a beginning.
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
