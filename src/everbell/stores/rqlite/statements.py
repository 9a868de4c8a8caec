"""The JSON in which rqlite receives statements and returns their results."""

import base64
import itertools
import re
from collections.abc import Iterable
from typing import Any

import msgspec

Statement = list[Any]
"""The SQL, followed by its values; or by a dictionary of named values."""

_PLACEHOLDER = re.compile(r"\?(\d*)")
_LIKE_BLOB = re.compile(r"\s*[xX]'[0-9a-fA-F]*'\s*")
"""From 8.31 on, rqlite turns such a text into a blob."""


class Result(msgspec.Struct, omit_defaults=True):
    """The reply to one statement. After an error, there are no replies to later statements."""

    columns: list[str] = []
    types: list[str] = []
    values: list[list[Any]] | None = None
    rows_affected: int = 0
    error: str = ""

    def rows(self) -> list[tuple[Any, ...]]:
        """Return the rows, with the blobs that JSON contains as text."""
        if "blob" not in self.types:
            return [tuple(row) for row in self.values or ()]
        return [tuple(map(_decoded, self.types, row, strict=True)) for row in self.values or ()]


def _decoded(kind: str, value: Any) -> Any:
    return base64.b64decode(value) if kind == "blob" and value is not None else value


def statement(sql: str, values: Iterable[Any]) -> Statement:
    """Return a statement that can be sent as JSON.

    Bytes, which JSON doesn't have, and texts that look like a blob are sent as hex digits, and the
    SQL decodes them. Raises OverflowError for numbers that rqlite would silently turn into floating
    point.
    """
    parameters = list(values)
    decoders: dict[int, str] = {}  # by the number of the parameter, which starts at 1
    for index, value in enumerate(parameters):
        if isinstance(value, bytes):
            parameters[index] = value.hex()
            decoders[index + 1] = "unhex({})"
        elif isinstance(value, str) and _LIKE_BLOB.fullmatch(value):
            parameters[index] = value.encode().hex()
            decoders[index + 1] = "CAST(unhex({}) AS TEXT)"
    if decoders:
        sql = _with_decoders(sql, decoders)
    if any(type(value) is int and not -(2**63) <= value < 2**63 for value in parameters):
        raise OverflowError
    return [sql, *parameters]


def _with_decoders(sql: str, decoders: dict[int, str]) -> str:
    """Wrap each parameter, written as ``?`` or ``?3``, in its decoder, if it has one."""
    next_numbers = itertools.count(1)

    def wrap(placeholder: re.Match[str]) -> str:
        number = int(placeholder[1] or next(next_numbers))
        return decoders.get(number, "{}").format(placeholder[0])

    return _PLACEHOLDER.sub(wrap, sql)
