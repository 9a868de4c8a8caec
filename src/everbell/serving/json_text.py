"""Decodes the JSON of requests, in steps that each take milliseconds.

One call of ``re`` or msgspec blocks all other threads until it returns, and with them the start of
jobs. So a thread only helps if no call gets much of a large body at once.

A body is read twice. First, a tokenizer does what msgspec can't: it finds duplicate keys, and
refuses too many values before any is built. Then msgspec checks the syntax and builds the values.
"""

import re
from collections.abc import Iterator
from typing import Any

import msgspec

from everbell.domain.budget import check_budget
from everbell.domain.errors import LimitError
from everbell.serving.problems import JsonError
from everbell.shapes.reading import MAX_SHOWN

MAX_TOKENS = 250_000
"""Maximum strings, brackets and commas in one body. A thousand jobs have about 35,000."""
MAX_EXTREME_NUMBERS = 200
"""Maximum extreme numbers in one body. msgspec reads these hundreds of times as slowly as others,
and a stored job is read again on the event loop."""
EXTREME = 1e280
"""A number is extreme if it is larger than this, or closer to zero than the reciprocal."""
PIECE_BYTES = 16_384
"""How much one call decodes. If that is all extreme numbers, the call takes 30 ms."""
MAX_LARGE_DEPTH = 100
"""How deep a value longer than ``PIECE_BYTES`` may be nested. Each level reads it once more."""
_TOKENS_PER_CHECK = 1000

_BYTE = re.compile(r"\(byte (\d+)\)")
# Skips numbers, literals and spaces; captures a string (a key with its colon), bracket or comma.
# Escapes must be blanked first. It skips at most 64 KiB in one call; the group can then be missing.
_TOKEN = re.compile(rb'[^"\[\]{},]{0,65536}+("[^"]*+(?:"[ \t\r\n]*+:?)?|[\[\]{},])?')
_ONE_LEVEL: msgspec.json.Decoder[Any] = msgspec.json.Decoder(
    list[msgspec.Raw] | dict[str, msgspec.Raw] | str | int | float | bool | None
)


def decode_json(body: bytes, subject: str = "the body") -> Any:
    """Return the value of a JSON text. Messages call the text ``subject``.

    Raises JsonError (with line and column, or a duplicate key), and LimitError.
    """
    duplicate = _duplicate_key(body, subject)
    try:
        value = _decode_in_pieces(body, depth=0)
    except msgspec.DecodeError as error:
        raise _bad_json(body, subject, str(error)) from None
    except RecursionError:
        hint = "use fewer levels of nesting"
        raise JsonError(f"{subject} is nested too deeply", hint=hint) from None
    if duplicate is not None:
        # Otherwise the last value would be used without a warning.
        message = f"duplicate key {duplicate[:MAX_SHOWN]} in an object"
        raise JsonError(message, hint="keep one of them")
    _refuse_extreme_numbers(value, subject)
    return value


def _decode_in_pieces(text: bytes | msgspec.Raw, depth: int) -> Any:
    check_budget()
    if len(text) <= PIECE_BYTES:
        return msgspec.json.decode(text)
    if depth > MAX_LARGE_DEPTH:
        raise RecursionError
    # This only checks the syntax of the members, which is fast whatever they contain.
    value = _ONE_LEVEL.decode(text)
    if isinstance(value, list):
        return [_decode_in_pieces(member, depth + 1) for member in value]
    if isinstance(value, dict):
        return {key: _decode_in_pieces(member, depth + 1) for key, member in value.items()}
    return value


def _duplicate_key(body: bytes, subject: str) -> str | None:
    """Return a key that an object has twice, if there is one.

    Raises LimitError for more than MAX_TOKENS, which also limits how long later steps take.
    """
    duplicate: bytes | None = None
    outer_keys: list[set[bytes]] = []
    keys: set[bytes] = set()
    for token in _tokens(body, subject):
        if token == b"{":
            outer_keys.append(keys)
            keys = set()
        elif token == b"}" and outer_keys:
            keys = outer_keys.pop()
        elif token.endswith(b":"):
            key = _without_escapes(token[:-1].rstrip())
            if duplicate is None and key in keys:
                duplicate = key
            keys.add(key)
    return None if duplicate is None else duplicate.decode(errors="replace")


def _tokens(body: bytes, subject: str) -> Iterator[bytes]:
    """Yield brackets, commas and strings; a key has its colon. Raises LimitError."""
    count = 0
    for match in _TOKEN.finditer(_with_blanked_escapes(body)):
        start, end = match.span(1)
        if start == end:
            continue
        count += 1
        if count > MAX_TOKENS:
            raise LimitError(
                f"{subject} has more than {MAX_TOKENS} values",
                hint="send fewer jobs in one request, or large `data` as one text",
            )
        if count % _TOKENS_PER_CHECK == 0:
            check_budget()
        yield body[start:end]


def _with_blanked_escapes(body: bytes) -> bytes:
    """Return a body of the same length in which every quote begins or ends a string."""
    pieces: list[bytes] = []
    start = 0
    while start < len(body):
        piece = body[start : start + PIECE_BYTES].replace(b"\\\\", b"__").replace(b'\\"', b"__")
        if piece.endswith(b"\\") and len(piece) > 1:
            piece = piece[:-1]  # the next piece gets this escape whole
        pieces.append(piece)
        start += len(piece)
    return b"".join(pieces)


def _without_escapes(key: bytes) -> bytes:
    """Return a key in one spelling, so that different spellings are equal."""
    if b"\\" not in key:
        return key
    try:
        return msgspec.json.encode(msgspec.json.decode(key))
    except msgspec.DecodeError:
        return key  # decoding the body reports it


def _refuse_extreme_numbers(value: Any, subject: str) -> None:
    count = 0
    pending = [value]
    while pending:
        member = pending.pop()
        if isinstance(member, dict):
            pending.extend(member.values())
        elif isinstance(member, list):
            pending.extend(member)
        elif isinstance(member, int | float) and _is_extreme(member):
            count += 1
    if count > MAX_EXTREME_NUMBERS:
        raise LimitError(
            f"{subject} has {count} numbers above {EXTREME:g} or below {1 / EXTREME:g}",
            hint=f"at most {MAX_EXTREME_NUMBERS}; send such numbers as texts",
        )


def _is_extreme(number: float) -> bool:
    return abs(number) > EXTREME or 0 < abs(number) < 1 / EXTREME


def _bad_json(body: bytes, subject: str, message: str) -> JsonError:
    if "UTF-8" in message:  # msgspec has no separate type for this error
        return JsonError(f"{subject} is not UTF-8", hint="encode it as UTF-8")
    byte_number = _BYTE.search(message)
    where = ""
    hint = "check quotes and commas"
    if byte_number:
        offset = int(byte_number.group(1))
        before = body[:offset]
        line = before.count(b"\n") + 1
        line_start = before.rfind(b"\n") + 1
        column = len(before[line_start:].decode(errors="replace")) + 1
        where = f" at line {line}, column {column}"
        if body.startswith((b"NaN", b"Infinity"), offset):  # Python's `json.dumps` writes these
            hint = "JSON has no NaN or Infinity; send a finite number"
    reason = _BYTE.sub("", message).removeprefix("JSON is malformed: ").strip(" :")
    return JsonError(f"{subject} is not JSON{where}: {reason}", hint=hint)
