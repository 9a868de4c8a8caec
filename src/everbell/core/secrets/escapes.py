r"""Reads the escapes in output: the ways in which other languages write a single character.

JSON writes ``/`` as ``\/``, a URL as ``%2F``, and HTML as ``&#47;``. ``search`` accepts any of
them for each character of a secret. docs/how-to/secrets.md lists them for users.
"""

import re
import sys
from collections.abc import Iterator
from html.entities import html5
from typing import NamedTuple

GROWTH_MAX = 18
"""No escape has more bytes than this for each byte that it stands for: ``&DiacriticalGrave;``."""
FIRST_BYTES = b"\\%&+'"
"""Each escape begins with one of these."""

# Escapes can overlap, as in `\\n`, so each pattern consumes only the first byte.
_AFTER_BACKSLASH = re.compile(
    rb"\\(?=("
    rb"u[Dd][89ABab][0-9A-Fa-f]{2}\\u[Dd][C-Fc-f][0-9A-Fa-f]{2}"  # a surrogate pair
    rb"|u[0-9A-Fa-f]{4}|U[0-9A-Fa-f]{8}|x[0-9A-Fa-f]{2}|[0-3][0-7]{2}"
    rb"|[abeEfnrtv]|[\t -/:-@\[-`{-~]"
    rb"))"
)
_AFTER_PERCENT = re.compile(rb"%([0-9A-Fa-f]{2})")
_AFTER_AMPERSAND = re.compile(rb"&(#[0-9]{1,8};|#[Xx][0-9A-Fa-f]{1,8};|[A-Za-z0-9]{2,31};)")
_CONTROL_CHARACTERS = dict(zip(b"abeEfnrtv", b"\a\b\x1b\x1b\f\n\r\t\v", strict=True))


class Escape(NamedTuple):
    """An escape as it is ``written``, and the bytes that it stands for, in UTF-8."""

    written: bytes
    meaning: bytes


_FIXED = (
    Escape(b"+", b" "),  # in the query of a URL
    Escape(b"'\\''", b"'"),  # between single quotes in a shell
    Escape(b"'\"'\"'", b"'"),
)


def may_have_escapes(output: bytes) -> bool:
    """Return whether the output has a byte with which an escape can begin."""
    return any(byte in output for byte in FIRST_BYTES)


def escapes_in(output: bytes) -> Iterator[Escape]:
    """Yield each different escape in the output, once for each meaning that it can have."""
    for escape in _FIXED:
        if escape.written in output:
            yield escape
    if b"\\" in output:
        for code in set(_AFTER_BACKSLASH.findall(output)):
            for meaning in _backslash_meanings(code):
                yield Escape(b"\\" + code, meaning)
    if b"%" in output:
        for digits in set(_AFTER_PERCENT.findall(output)):
            yield Escape(b"%" + digits, bytes([int(digits, 16)]))
    if b"&" in output:
        for entity in set(_AFTER_AMPERSAND.findall(output)):
            if meaning := _entity_meaning(entity.decode()):
                yield Escape(b"&" + entity, meaning)


def _backslash_meanings(code: bytes) -> set[bytes]:
    """Return what a backslash followed by ``code`` can stand for."""
    if len(code) == 1:
        return {bytes([_CONTROL_CHARACTERS.get(code[0], code[0])])}
    if code.isdigit():
        return {bytes([int(code, 8)])}
    if b"\\" in code:
        surrogates = bytes.fromhex(code[1:].replace(b"\\u", b"").decode())
        return {surrogates.decode("utf-16-be").encode()}
    number = int(code[1:], 16)
    if code.startswith(b"x"):
        # Python writes `\xe9` for a byte of `bytes`, and for the character é of a string.
        return {bytes([number]), _character(number)}
    return {_character(number)} - {b""}


def _entity_meaning(entity: str) -> bytes:
    """Return what ``amp;``, ``#38;`` or ``#x26;`` stands for; empty = nothing."""
    if entity.startswith(("#x", "#X")):
        return _character(int(entity[2:-1], 16))
    if entity.startswith("#"):
        return _character(int(entity[1:-1]))
    return html5.get(entity, "").encode()


def _character(code_point: int) -> bytes:
    """Return a character in UTF-8; empty = there is no such character."""
    if code_point > sys.maxunicode:
        return b""
    return chr(code_point).encode(errors="ignore")  # half of a surrogate pair
