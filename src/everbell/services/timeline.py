"""The past and the planned slots of one job, for charts."""

from everbell.usecases.ledger.timeline import (
    Stretch,
    by_slot,
    count_slots,
    recorded,
    schedule_of,
    undecided,
)

__all__ = ["Stretch", "by_slot", "count_slots", "recorded", "schedule_of", "undecided"]
