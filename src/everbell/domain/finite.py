"""Finds NaN and infinity. JSON has neither, and msgspec silently writes them as null."""

import math
from collections.abc import Iterator


def non_finite_places(value: object, keys: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Yield the keys and indexes that lead to each number that is not finite."""
    if isinstance(value, float) and not math.isfinite(value):
        yield keys
    if isinstance(value, list | tuple):
        value = dict(enumerate(value))
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from non_finite_places(inner, (*keys, str(key)))
