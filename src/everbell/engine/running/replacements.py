"""Cancels the older runs of a job with ``overlap = replace``, once a new slot is queued.

A sync from 10:00 still runs at 10:05. The planner queues the slot of 10:05, and the run of 10:00
must then be cancelled. That takes several writes, and a run may be locked or the database may go
down between them. So the node keeps a note, and repeats the cancellation until it is complete.
"""

from collections.abc import Collection, Iterable

from everbell.domain.errors import NotFoundError
from everbell.domain.ledger.decision import Decision
from everbell.domain.run import RunKey
from everbell.domain.runs.states import UNFINISHED
from everbell.engine.job_cache.catalog import Catalog
from everbell.engine.running.claims import Claims
from everbell.ports.clock import Clock
from everbell.ports.store import RunStore

REPLACED_MAX = 1000
"""How many runs of a job one call reads to replace them. The next call continues."""


class Replacements:
    """The queued slots whose older runs this node still has to cancel."""

    def __init__(self, clock: Clock, store: RunStore, catalog: Catalog, claims: Claims) -> None:
        self._clock = clock
        self._store = store
        self._catalog = catalog
        self._claims = claims
        self._until_us: dict[RunKey, int] = {}
        """For each such slot, the time up to which it replaces runs. Runs with a later slot stay,
        such as one that ``job run-instead`` has moved."""

    @property
    def are_pending(self) -> bool:
        """Whether ``cancel_older_runs`` has work to do."""
        return bool(self._until_us)

    def note(self, decisions: Iterable[Decision], replacing_ids: Collection[int]) -> None:
        """Remember the newest queued slot of each decision whose job is in ``replacing_ids``."""
        now_us = self._clock.now_us()
        for decision in decisions:
            if decision.job_id not in replacing_ids:
                continue
            slot_us = max(
                slot.slot_us for slot in decision.unclaimed_slots if slot.state == "queued"
            )
            # The clock may have gone back since the slot was planned.
            self._until_us[RunKey(slot_us, decision.job_id)] = max(now_us, slot_us)

    async def cancel_older_runs(self) -> None:
        """Cancel the runs that the noted slots replace. Raises StoreError."""
        for key, until_us in list(self._until_us.items()):
            if await self._cancel_before(key, until_us):
                del self._until_us[key]

    async def _cancel_before(self, key: RunKey, until_us: int) -> bool:
        """Cancel the runs that one slot replaces; return False if that must be repeated."""
        try:
            slot = await self._store.get_run(key)
        except NotFoundError:
            return True  # its decision wasn't stored, or its job was deleted
        if slot.state not in UNFINISHED:
            return True
        job, _ = await self._catalog.read(slot)
        if job is None:
            return True

        keep = max(job.definition.max_running, 1)
        return await self._claims.cancel_older_runs(key.job_id, REPLACED_MAX, until_us, keep=keep)
