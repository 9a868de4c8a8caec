"""Runs jobs for past slots that have no successful run."""

from everbell.usecases.ledger.backfill import (
    NAME,
    PAGE_ROWS,
    SLOTS_MAX,
    TRIES_MAX,
    BackfillRequest,
    Filled,
    Slot,
    backfill,
)

__all__ = [
    "NAME",
    "PAGE_ROWS",
    "SLOTS_MAX",
    "TRIES_MAX",
    "BackfillRequest",
    "Filled",
    "Slot",
    "backfill",
]
