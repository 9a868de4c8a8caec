"""Numbers, durations and sizes with their units, for people to read."""

from __future__ import annotations

_UNITS = ((86_400, "d"), (3600, "h"), (60, "min"), (1, "s"))


def count(number: int, one: str, several: str = "") -> str:
    """Return a number with its noun: ``1 job``, ``1,200 jobs``."""
    return f"{number:,} {one if number == 1 else several or one + 's'}"


def span(seconds: float, units: int = 2) -> str:
    """Return a duration with its largest units: ``4 ms``, ``2.5 s``, ``1 h 12 min``."""
    if seconds < 1:
        return f"{seconds * 1000:.0f} ms"
    if seconds < 10:
        return f"{round(seconds, 1):g} s"
    left = round(seconds)
    parts = list[str]()
    for size, name in _UNITS:
        number, left = divmod(left, size)
        if number or parts:
            parts.append(f"{number} {name}" if number else "")
    return " ".join(filter(None, parts[:units]))


def size(number: float) -> str:
    """Return a number of bytes: ``1.2 KB``."""
    for unit, factor in (("GB", 1e9), ("MB", 1e6), ("KB", 1e3)):
        if number >= factor:
            return f"{number / factor:.1f} {unit}"
    return count(int(number), "byte")
