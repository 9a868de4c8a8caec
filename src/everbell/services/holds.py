"""Holds: no new runs start in a scope until the hold is released or ends."""

from everbell.usecases.holds import (
    CLAIMS_MAX,
    LATEST_US,
    End,
    HoldScope,
    add,
    held_by,
    list_all,
    pausing,
    release,
    retry_notes,
)

__all__ = [
    "CLAIMS_MAX",
    "LATEST_US",
    "End",
    "HoldScope",
    "add",
    "held_by",
    "list_all",
    "pausing",
    "release",
    "retry_notes",
]
