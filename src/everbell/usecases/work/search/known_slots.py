"""Says for which slots the history still shows whether they are done.

Once old runs are deleted, a failed or missed row may have outlived the success of its slot. That
slot would look undone, and run twice. So an old slot is only listed if its runs are complete.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from everbell.core.ledger import deleted_until_us
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import repeats_slot
from everbell.ports.store import Store


class KnownSlots(NamedTuple):
    """The slots of some jobs whose state is known."""

    from_us: int
    """The history is complete from this time on."""
    kept_us: Mapping[int, Collection[int]]
    """By job id, the earlier slots whose runs were kept because they were undone."""

    @classmethod
    async def read(cls, store: Store, job_ids: Collection[int]) -> KnownSlots:
        """Read them for these jobs. Raises StoreError."""
        from_us = await deleted_until_us(store)
        kept_us: dict[int, set[int]] = {}
        for slot in await store.list_kept_slots(job_ids) if from_us and job_ids else ():
            if slot.is_undone:
                kept_us.setdefault(slot.job_id, set()).add(slot.slot_us)
        return cls(from_us, kept_us)

    def has(self, slot: RunKey, row: Run) -> bool:
        """Return whether a slot's state is known. ``row`` is one of its runs that isn't done."""
        if slot.slot_us >= self.from_us or slot.slot_us in self.kept_us.get(slot.job_id, ()):
            return True
        # Whatever has followed a recent result is recent too, as in a backfill of last year.
        ended_us = row.finished_us or self.from_us
        return repeats_slot(row.key) and ended_us >= self.from_us
