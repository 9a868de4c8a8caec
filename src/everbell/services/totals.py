"""The sum of the last hour, day, week or month: what happened to every planned slot."""

from everbell.usecases.ledger.totals import (
    FINDINGS,
    PERIODS_S,
    STEPS,
    Check,
    Counted,
    Period,
    Steps,
    Totals,
    check,
    latest_check,
    totals,
)

__all__ = [
    "FINDINGS",
    "PERIODS_S",
    "STEPS",
    "Check",
    "Counted",
    "Period",
    "Steps",
    "Totals",
    "check",
    "latest_check",
    "totals",
]
