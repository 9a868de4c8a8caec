"""When a run leaves the history. Pure. ``stores.expiry`` has the same rule in SQL."""

from everbell.domain.fields import DAY_S
from everbell.domain.remembered import FOREVER_US
from everbell.domain.run import Run
from everbell.domain.runs.keys import is_backfill
from everbell.domain.runs.states import RESULTS
from everbell.domain.times import US

LATE_RESULT_US = int(DAY_S) * US
"""A result is *late* if it came more than this after its slot. All others expire with their slot,
so that a database can drop a whole day of slots at once."""


def kept_from_us(run: Run) -> int:
    """Return the instant from which the age of an ended run is counted."""
    slot_us = run.key.slot_us
    if run.until_us is not None:
        return run.until_us  # a range is the only record of its last slot
    if run.finished_us is None:
        return slot_us
    # A planned slot that was skipped in advance must keep its row, or it would run after all.
    is_requested = not run.key.is_planned
    if is_requested and run.finished_us < slot_us:
        return run.finished_us
    # A cancelled backfill of an old day must stay too, or its next step would start without it.
    is_result = run.state in RESULTS or (run.state == "cancelled" and is_backfill(run.key))
    if is_result and run.finished_us - slot_us > LATE_RESULT_US:
        return run.finished_us
    return slot_us


def expiry_us(run: Run, history_days: float) -> int:
    """Return the earliest time at which an ended run, with its input, leaves the history."""
    return min(kept_from_us(run) + int(history_days * DAY_S * US), FOREVER_US)
