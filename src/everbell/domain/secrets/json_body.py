"""Escapes the secrets in a callback's JSON body where they would make it invalid. Pure.

A secret may be a fragment of JSON, or be stored with its escapes. So whatever gives valid JSON is
sent as it is.
"""

import re
from collections.abc import Sequence

import msgspec

_ESCAPE = re.compile(r"\\.", re.DOTALL)


def joined(parts: Sequence[str]) -> str:
    """Return a body from its parts: the odd ones are secrets, the even ones the text around."""
    plain = "".join(parts)
    if len(parts) == 1 or not plain.lstrip().startswith(("{", "[")) or _is_json(plain):
        return plain

    escaped_parts = list(parts)
    quotes = 0
    for index in range(1, len(parts), 2):
        quotes += _ESCAPE.sub("", parts[index - 1]).count('"')
        is_in_string = quotes % 2 == 1
        value = parts[index]
        if is_in_string and not _is_json(f'"{value}"'):
            escaped_parts[index] = msgspec.json.encode(value).decode()[1:-1]
    escaped = "".join(escaped_parts)

    # Other text can begin with a bracket too, such as a line of a log.
    return escaped if _is_json(escaped) else plain


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except msgspec.DecodeError, RecursionError:
        return False
    return True
