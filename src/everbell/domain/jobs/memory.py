"""A job's limit on memory, such as ``512M``: how it is read, and how sizes are written. Pure.

A job stores the limit as it was written. The unit is required, because a bare ``512`` means bytes
to systemd and Docker, but MiB in the setting ``node.max_memory``.
"""

import re

from everbell.domain.fields import Rule

BYTES_IN = {"K": 2**10, "M": 2**20, "G": 2**30, "T": 2**40}
MIN_BYTES = BYTES_IN["M"]
MAX_BYTES = 100 * BYTES_IN["T"]
SIZE_HINT = "a size from 1M to 100T, such as 512M or 1.5G"
MAX_MEMORY = Rule(
    "The most memory that a command, a script or a Python subprocess may use with all its"
    f" descendants: {SIZE_HINT} (1M = 1 MiB)",
    {"format": "everbell-size"},
)
_NUMBER = r"[0-9]{1,18}(?:\.[0-9]{1,9})?"
_SIZE = re.compile(rf"({_NUMBER}) ?([KMGT])i?B?", re.IGNORECASE | re.ASCII)


def parse_memory_limit(text: str) -> int:
    """Return a limit in bytes. ``M``, ``MB`` and ``MiB`` all mean 2**20. Raises ValueError."""
    if re.fullmatch(_NUMBER, text):
        raise ValueError("has no unit")
    size = _SIZE.fullmatch(text)
    if size is None:
        raise ValueError("is not a size")
    size_bytes = int(float(size[1]) * BYTES_IN[size[2].upper()])
    if size_bytes < MIN_BYTES:
        raise ValueError("is too small")
    if size_bytes > MAX_BYTES:
        raise ValueError("is too large")
    return size_bytes


def memory_size(size_bytes: int) -> str:
    """Return a size for people, in the units of a limit: ``512 MiB``, ``1.5 GiB``."""
    unit = next((unit for unit in "TGM" if size_bytes >= BYTES_IN[unit]), "K")
    return f"{round(size_bytes / BYTES_IN[unit], 2):g} {unit}iB"
