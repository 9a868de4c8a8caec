"""How people select jobs by tags, in lists and in alerts: ``TAG``, or ``!TAG`` for the others."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

NOT = "!"


class Tags(NamedTuple):
    """Tags of which a job needs one, and tags of which it must have none."""

    selected: frozenset[str]
    excluded: frozenset[str]


def split_tags(selectors: Iterable[str]) -> Tags:
    """Return what some selectors mean."""
    selected, excluded = set(), set()
    for selector in selectors:
        if selector.startswith(NOT):
            excluded.add(selector.removeprefix(NOT))
        elif selector:
            selected.add(selector)
    return Tags(frozenset(selected), frozenset(excluded))
