"""Numbers, durations and sizes with their units, and shortened lists, for people to read."""

from collections.abc import Sequence

_UNITS = ((86_400, "d"), (3600, "h"), (60, "min"), (1, "s"))


def count(number: int, singular: str, plural: str = "") -> str:
    """Return a number with its noun: ``1 job``, ``1,200 jobs``."""
    plural = plural or f"{singular}s"
    noun = singular if number == 1 else plural
    return f"{number:,} {noun}"


def span(seconds: float, units: int = 2) -> str:
    """Return a duration with its largest units: ``4 ms``, ``2.5 s``, ``1 h 12 min``."""
    if round(seconds, 3) < 1:
        return f"{seconds * 1000:.0f} ms"
    if seconds < 10:
        return f"{round(seconds, 1):g} s"
    rest_s = round(seconds)
    parts = list[str]()
    for unit_s, name in _UNITS:
        number, rest_s = divmod(rest_s, unit_s)
        if number:
            parts.append(f"{number} {name}")
        elif parts:
            parts.append("")  # it counts among the units, so 1 h 0 min 5 s is shown as `1 h`
    return " ".join(filter(None, parts[:units]))


def size(number: float) -> str:
    """Return a number of bytes: ``1.2 KB``."""
    for unit, factor in (("GB", 1e9), ("MB", 1e6), ("KB", 1e3)):
        # From 999.95 on, the next smaller unit would be rounded to 1000.0.
        if number >= factor * 0.99995:
            return f"{number / factor:.1f} {unit}"
    return count(int(number), "byte")


def some(names: Sequence[str], limit: int = 10) -> str:
    """Return the first names, and how many more there are."""
    more = f" and {len(names) - limit:,} more" if len(names) > limit else ""
    return ", ".join(names[:limit]) + more
