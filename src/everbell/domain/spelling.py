"""Finds the option, field or setting that a mistyped name may mean. Pure."""

import difflib
from collections.abc import Iterable

_REVERSING_PREFIXES = (("no-", ""), ("no_", ""), ("en", "dis"), ("in", "ex"), ("min", "max"))


def similar_names(typed: str, names: Iterable[str], cutoff: float = 0.6) -> list[str]:
    """Return up to three names with a similar spelling, the closest first.

    A person who wrote `disabled: true` would turn the hint "enabled" into `enabled: true`. So a
    name with the opposite meaning is left out.
    """
    candidates = [name for name in names if not _are_opposites(typed, name)]
    return difflib.get_close_matches(typed, candidates, cutoff=cutoff)


def _are_opposites(first: str, second: str) -> bool:
    return any(
        word.startswith(prefix) and other == opposite + word.removeprefix(prefix)
        for word, other in ((first, second), (second, first))
        for prefix, opposite in _REVERSING_PREFIXES
    )
