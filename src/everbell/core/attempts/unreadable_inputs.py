"""Lets a run wait for a later release if this one can't read its parameters."""

import logging

from everbell.domain.run import Run
from everbell.domain.run_input import UnreadableInput
from everbell.domain.times import MINUTE_US
from everbell.ports.waiting import WaitingStore

log = logging.getLogger(__name__)

RECHECK_US = MINUTE_US
"""Without a pause, the run would be claimed again at once, ahead of its job's other runs."""


class UnreadableInputs:
    """Postpones such runs, and logs the first one of each job."""

    def __init__(self, store: WaitingStore) -> None:
        self._store = store
        self._logged_job_ids: set[int] = set()

    async def postpone(self, claim: Run, error: UnreadableInput, now_us: int) -> None:
        """Give a claim a later time, before the caller returns it. Raises StoreError."""
        if claim.key.job_id not in self._logged_job_ids:
            self._logged_job_ids.add(claim.key.job_id)
            log.warning("run %s waits: %s; %s", claim.id, error.message, error.hint)
        await self._store.postpone(claim, now_us + RECHECK_US)
