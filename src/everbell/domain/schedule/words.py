"""Helpers for English text."""

from collections.abc import Sequence

_UNITS = (
    ("day", 86_400_000_000),
    ("hour", 3_600_000_000),
    ("minute", 60_000_000),
    ("second", 1_000_000),
    ("millisecond", 1_000),
    ("microsecond", 1),
)
_ENDINGS = {1: "st", 2: "nd", 3: "rd"}


def duration_words(us: int, *, days: bool = True) -> str:
    """Return a duration in words: ``1 minute 30 seconds``, but ``minute`` without the 1."""
    parts = []
    for name, size in _UNITS if days else _UNITS[1:]:
        count, us = divmod(us, size)
        if count:
            plural = "s" if count > 1 else ""
            parts.append(f"{count} {name}{plural}")
    if len(parts) == 1:
        return parts[0].removeprefix("1 ")
    return " ".join(parts)


def join_words(words: Sequence[str]) -> str:
    """Return ``a``, ``a and b`` or ``a, b and c``."""
    if len(words) < 2:
        return "".join(words)
    return ", ".join(words[:-1]) + " and " + words[-1]


def ordinal(number: int) -> str:
    """1st, 2nd, 3rd, 4th, 11th, 21st."""
    if number % 100 not in {11, 12, 13}:
        return f"{number}{_ENDINGS.get(number % 10, 'th')}"
    return f"{number}th"


def clock_words(second: int) -> str:
    """A second of the day as ``HH:MM`` or ``HH:MM:SS``."""
    text = f"{second // 3600:02}:{second // 60 % 60:02}"
    return f"{text}:{second % 60:02}" if second % 60 else text
