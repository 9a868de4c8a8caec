"""Late runs of different jobs start together, whatever the order of their slots. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from everbell.domain.job import Definition

PROGRAM_KINDS = ("command", "script", "container")
"""People order these by their times of day, as in a crontab."""
START_TOGETHER = (
    "commands of different jobs start together, not in the order of their times;"
    " a shared limit of 1 (--limit NAME) keeps that order"
)


class Timing(NamedTuple):
    """When a program runs, and the limits that it shares."""

    schedule: str | None
    limits: Sequence[str]


def may_lose_order(definitions: Iterable[Definition]) -> bool:
    """Return whether late runs of these jobs can start in another order than planned."""
    return can_overtake(
        Timing(definition.active_schedule, definition.limits)
        for definition in definitions
        if definition.action.__struct_config__.tag in PROGRAM_KINDS and definition.needs is None
    )


def can_overtake(programs: Iterable[Timing]) -> bool:
    """Return whether programs have different schedules, and no limit that they all share."""
    scheduled = [program for program in programs if program.schedule]
    if len({program.schedule for program in scheduled}) <= 1:
        return False
    return not set.intersection(*(set(program.limits) for program in scheduled))
