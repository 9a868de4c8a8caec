"""Estimates how much memory a job takes in the cache of ``engine.job_cache.catalog``."""

import sys

import msgspec

from everbell.domain.jobs.definition import Definition

ORDINARY_BYTES = 3000
"""The memory of an ordinary job, together with its parsed schedule."""
ORDINARY_JSON_BYTES = 2000
"""A definition whose JSON is shorter than this is ordinary, and its values aren't measured."""
MEASURED_MAX = 2000
"""How many values are measured. Measuring all could block the event loop."""
BYTES_PER_JSON_BYTE = 20
"""The estimate for a definition with more values. Many small values take about this much."""


def entry_bytes(definition: Definition) -> int:
    """Return about how many bytes the cache's entry of a job takes."""
    json_bytes = len(msgspec.json.encode(definition))
    if json_bytes < ORDINARY_JSON_BYTES:
        return ORDINARY_BYTES
    measured = _measure(definition)
    return ORDINARY_BYTES + (json_bytes * BYTES_PER_JSON_BYTE if measured is None else measured)


def _measure(definition: Definition) -> int | None:
    """Return the bytes of all values in a definition; None = there are too many values."""
    values: list[object] = [definition]
    for value in values:  # the list grows while it is read
        if isinstance(value, msgspec.Struct):
            values.extend(msgspec.structs.astuple(value))
        elif isinstance(value, dict):
            values.extend(value.keys())
            values.extend(value.values())
        elif isinstance(value, list | tuple):
            values.extend(value)
        if len(values) > MEASURED_MAX:
            return None
    return sum(map(sys.getsizeof, values))
