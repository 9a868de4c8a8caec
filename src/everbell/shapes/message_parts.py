"""The commands and times of a response's messages, as the field ``parts``.

A response has each message as plain text. ``parts`` maps that text to its pieces, so that the
command line and Django's admin can word them::

    {"see `everbell why a`": ["see `", {"text": ..., "program": "everbell", "line": "why a"}, "`"]}
"""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from everbell.domain.hint_codes import without_hints
from everbell.domain.messages import AboutApp, At, Do, Message, Value

type Parts = dict[str, list[Any]]

PARTS_HEADER = "x-everbell-note-parts"
"""Has ``parts`` in a response without a body, as percent-encoded JSON."""
PARTS_HEADER_BYTES_MAX = 1500
"""Proxies limit the size of headers. A longer note is shown as it is."""


class WithParts(msgspec.Struct):
    """Any response."""

    parts: Parts = {}


def encode_with_parts(response: Mapping[str, Any] | msgspec.Struct) -> bytes:
    """Return a JSON object, with ``parts`` if one of its messages has values."""
    parts: Parts = {}

    def plain_text(message: object) -> str:
        if not isinstance(message, Message):
            raise TypeError(f"{type(message).__name__} can't be encoded")
        parts.update(parts_of(message))
        return str(message)

    encoded = msgspec.json.encode(response, enc_hook=plain_text)
    if not parts:
        return encoded
    # The parts are known only now, and encoding a large response again would double its cost.
    return encoded[:-1] + b',"parts":' + msgspec.json.encode(parts) + b"}"


def parts_of(message: Message) -> Parts:
    """Return the entry of ``parts`` for a message; none if it has no values."""
    pieces = [_piece(part) for part in without_hints(message).parts]
    has_values = any(isinstance(piece, dict) for piece in pieces)
    return {str(message): pieces} if has_values else {}


def _piece(part: str | Value) -> str | dict[str, Any]:
    match part:
        case Do():
            return {"text": part.text, "program": part.program, "line": part.line}
        case At():
            return {"text": part.text, "at_us": part.at_us}
        case AboutApp():
            return {"text": part.text, "about_app": True}
    return str(part)


def read_message(pieces: Sequence[Any]) -> Message:
    """Return the message with these pieces. A value of a newer server stays plain text."""
    return Message(*map(_read_piece, pieces))


def _read_piece(piece: Any) -> str | Value:
    match piece:
        case {"program": str(program), "line": str(line)}:
            return Do(line, program)
        case {"at_us": int(at_us)}:
            return At(at_us)
        case {"about_app": True, "text": str(text)}:
            return AboutApp(text)
        case {"text": str(text)}:
            return text
    return str(piece)
