"""Keeps the results of expensive reads, so that many open pages cost little more than one."""

from everbell.usecases.recent import (
    ABANDONED_S,
    FIRST_PAUSES,
    FULL_SPEED_S,
    KEPT,
    LATER_PAUSES,
    REST,
    WAIT_S,
    Pause,
    Recent,
    T,
)

__all__ = [
    "ABANDONED_S",
    "FIRST_PAUSES",
    "FULL_SPEED_S",
    "KEPT",
    "LATER_PAUSES",
    "REST",
    "WAIT_S",
    "Pause",
    "Recent",
    "T",
]
