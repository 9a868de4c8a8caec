"""Explains why a job did or didn't run at a given time, and what a run is waiting for."""

from everbell.usecases.ledger.explain_run import (
    BESIDE_MAX,
    NAMED_MAX,
    SLACK_US,
    SlotOutcome,
    Why,
    why,
    why_run,
)
from everbell.usecases.ledger.run_state import SOON_US, last_error

__all__ = [
    "BESIDE_MAX",
    "NAMED_MAX",
    "SLACK_US",
    "SOON_US",
    "SlotOutcome",
    "Why",
    "last_error",
    "why",
    "why_run",
]
