"""Compares and copies the JSON values that users give to jobs. Pure."""

from typing import Any

import msgspec

# The order of an object's keys has no meaning.
_encode = msgspec.json.Encoder(order="deterministic").encode


def is_same_json(left: Any, right: Any) -> bool:
    """Return whether a target receives the same JSON for two values.

    ``==`` isn't enough: for Python, ``0``, ``0.0`` and ``False`` are equal.
    """
    return left is right or (left == right and _encode(left) == _encode(right))


def own_copy[T](value: T) -> T:
    """Return a JSON value that shares no list or table with the original."""
    copy: T = msgspec.to_builtins(value)
    return copy
