"""Reads the fields of a form (``application/x-www-form-urlencoded``). Pure.

The result is that of ``urllib.parse.parse_qsl``, which takes seconds and hundreds of megabytes for
one long value. Here, a value is decoded in pieces.
"""

from __future__ import annotations

from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from everbell.domain.budget import check_budget

PIECE_BYTES = 16_384
"""How much one step decodes: about a millisecond of work."""


class FormField(NamedTuple):
    """A field of a form. A name can appear several times."""

    name: str
    value: str


class TooManyFields(ValueError):
    """A form has more fields than its reader allows."""


def form_fields(body: bytes, max_fields: int, *, is_strict: bool = False) -> list[FormField]:
    """Return the fields of a form. ``is_strict``: each field must have its ``=``.

    Raises TooManyFields, UnicodeDecodeError, and otherwise ValueError if it isn't a form.
    """
    if body.count(b"&") >= max_fields:
        raise TooManyFields
    if not body:
        return []
    fields = []
    for pair in body.split(b"&"):
        name, equals_sign, value = pair.partition(b"=")
        if is_strict and not equals_sign:
            raise ValueError("a field has no value")
        if pair:
            fields.append(FormField(_decoded(name), _decoded(value)))
    return fields


def _decoded(encoded: bytes) -> str:
    pieces = []
    start = 0
    while start < len(encoded):
        check_budget()
        end = start + PIECE_BYTES
        # An escape has three bytes. One that the end would cut belongs to the next piece.
        cut_escape = encoded.find(b"%", end - 2, end)
        if cut_escape >= 0:
            end = cut_escape
        pieces.append(unquote_to_bytes(encoded[start:end].replace(b"+", b" ")))
        start = end
    return b"".join(pieces).decode()
