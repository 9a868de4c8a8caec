"""Tells a misspelled word of a schedule from a word with another meaning. Pure."""

from collections.abc import Iterable
from difflib import SequenceMatcher

_SIMILAR = 0.8
"""The lowest similarity of a typo. Just below it are "weekdays" and "weeks"."""
_ABBREVIATION_LETTERS = 3


def corrected(word: str, names: Iterable[str]) -> str:
    """Return the name that a word misspells; "" = there is none. Both are in lower case."""
    word = word[:64]
    # Another first letter usually means a prefix or another word: "bimonthly", "Mumbai" for Dubai.
    scores = {name: _similarity(word, name) for name in names if name[:1] == word[:1]}
    best = max(scores, key=scores.__getitem__, default="")
    return best if best and scores[best] >= _SIMILAR else ""


def _similarity(word: str, name: str) -> float:
    ratio = SequenceMatcher(None, word, name).ratio()
    # In a short word such as "dyas" or "kiew", one slip costs too much of the ratio.
    is_one_slip = sorted(word) == sorted(name) or _has_one_wrong_letter(word, name)
    return max(ratio, _SIMILAR) if is_one_slip else ratio


def _has_one_wrong_letter(word: str, name: str) -> bool:
    # With three letters, that makes another word: "sat" and "set", "mon" and "min".
    if len(word) != len(name) or len(word) <= _ABBREVIATION_LETTERS:
        return False
    return sum(typed != right for typed, right in zip(word, name, strict=True)) == 1
