"""Tells a misspelled word of a schedule from a word with another meaning. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import SequenceMatcher

_SIMILAR = 0.8
"""The lowest similarity of a typo. Just below it are "weekdays" and "weeks"."""


def corrected(word: str, names: Iterable[str]) -> str:
    """Return the name that a word misspells; "" = there is none. Both are in lower case."""
    word = word[:64]
    # Another first letter usually means a prefix or another word: "bimonthly", "Mumbai" for Dubai.
    scores = {name: _similarity(word, name) for name in names if name[:1] == word[:1]}
    best = max(scores, key=scores.__getitem__, default="")
    return best if best and scores[best] >= _SIMILAR else ""


def _similarity(word: str, name: str) -> float:
    ratio = SequenceMatcher(None, word, name).ratio()
    # In a short word such as "dyas", two swapped letters cost too much of the ratio.
    return max(ratio, _SIMILAR) if sorted(word) == sorted(name) else ratio
