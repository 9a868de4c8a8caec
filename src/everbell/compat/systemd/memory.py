"""Turns a service's ``MemoryMax=`` into the ``max_memory`` of a job."""

import math
import os
import re

from everbell.compat.systemd.units import Unit
from everbell.domain.jobs.memory import BYTES_IN, MAX_BYTES, MIN_BYTES
from everbell.domain.messages import Text

_BYTES_IN = {"E": 2**60, "P": 2**50, **BYTES_IN, "B": 1, "": 1}
# systemd adds up several parts, such as `1G 512M`. Its units are upper case, so it ignores `512m`.
_PART = re.compile(r"\+?([0-9]{1,20}+(?:\.[0-9]{0,20}+)?+) *+([EPTGMKB]?+) *+")
_SHARE = re.compile(r"([0-9]{1,5}(?:\.[0-9]{1,2})?)([%‰‱])")
_WHOLE = {"%": 100, "‰": 1000, "‱": 10_000}


def memory_limit(unit: Unit, warnings: list[Text], *, is_local: bool) -> str | None:
    """Return the limit for the service's job; None = it has none, or ``warnings`` gets the reason.

    ``is_local``: the job will run on this machine, so a percentage refers to its memory.
    """
    value = unit.last("MemoryMax")
    if value in {"", "infinity"}:
        return None

    share = _SHARE.fullmatch(value)
    size_bytes = _size_bytes(value)
    if share and is_local:
        total_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        size_bytes = total_bytes * float(share[1]) / _WHOLE[share[2]]
        if size_bytes > total_bytes:
            size_bytes = 0
    if MIN_BYTES <= size_bytes <= MAX_BYTES:
        mib = math.ceil(size_bytes / BYTES_IN["M"])
        return f"{mib}M" if mib % 1024 else f"{mib // 1024}G"

    why = "it isn't a size that a job can have"
    if share and not is_local:
        why = "the memory of other machines is unknown"
    warnings.append(f"MemoryMax={value[:40]} is not carried over: {why}; use `--max-memory`")
    return None


def _size_bytes(value: str) -> float:
    """Return a size in systemd's syntax, in which a bare number means bytes; 0 = it is invalid."""
    parts = _PART.findall(value)
    factors = [_BYTES_IN[unit] for _, unit in parts]
    if _PART.sub("", value) or factors != sorted(set(factors), reverse=True):
        return 0
    return sum(float(number) * _BYTES_IN[unit] for number, unit in parts)
