"""Finds runs that take much longer than usual, and the slots that they block."""

from everbell.usecases.health.long_runs import (
    HISTORY,
    JUDGED,
    MAX_BLOCKED,
    PAGE,
    PAGES,
    long_runs,
    recent_durations,
)

__all__ = ["HISTORY", "JUDGED", "MAX_BLOCKED", "PAGE", "PAGES", "long_runs", "recent_durations"]
