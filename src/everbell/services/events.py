"""Sends the states of runs to subscribers as they change."""

from everbell.usecases.runs.events import (
    FOLLOWED,
    MAX_SUBSCRIBERS,
    PAUSES,
    POLL_S,
    RECENT_US,
    REMEMBERED,
    SWEEP_S,
    WINDOW,
    RunEvents,
    Subscriber,
)

__all__ = [
    "FOLLOWED",
    "MAX_SUBSCRIBERS",
    "PAUSES",
    "POLL_S",
    "RECENT_US",
    "REMEMBERED",
    "SWEEP_S",
    "WINDOW",
    "RunEvents",
    "Subscriber",
]
