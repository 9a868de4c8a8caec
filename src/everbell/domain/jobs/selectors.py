"""How people select jobs by tags, in lists and in alerts: ``TAG``, or ``!TAG`` for the others."""

from collections.abc import Iterable
from typing import NamedTuple

from everbell.domain.amounts import count

NOT = "!"
COUNTED = 1000
"""The jobs of an alert are counted up to this number."""


class Tags(NamedTuple):
    """Tags of which a job needs one, and tags of which it must have none."""

    selected: frozenset[str]
    excluded: frozenset[str]


def covered_text(number: int) -> str:
    """Return how many jobs an alert covers, such as "12 jobs"."""
    if number >= COUNTED:
        return f"{COUNTED:,} jobs or more"
    return count(number, "job") if number else "no job"


def split_tags(selectors: Iterable[str]) -> Tags:
    """Return what some selectors mean."""
    selected = set()
    excluded = set()
    for selector in selectors:
        if selector.startswith(NOT):
            excluded.add(selector.removeprefix(NOT))
        elif selector:
            selected.add(selector)
    return Tags(frozenset(selected), frozenset(excluded))
