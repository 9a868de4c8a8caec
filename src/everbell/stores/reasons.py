"""Reads the ``reason`` of a run in SQL, as ``domain.reasons`` does."""

from everbell.domain.reasons import SEPARATOR


def has_code(code: str, column: str = "reason") -> str:
    """Return the condition that a reason has a code, with or without a note."""
    start = code + SEPARATOR
    return f"({column} = '{code}' OR substr({column}, 1, {len(start)}) = '{start}')"
