"""Undoes decisions about the future after a clock that was ahead is correct again.

A job's *cursor* is its next slot that hasn't been decided. A job is *ahead* if a wrong clock has
decided its future slots, and to *rewind* it moves its cursor back. ``NodeClock`` notices when the
time is set back; every scheduler and worker then corrects the database with this service.
"""

from __future__ import annotations

import logging

from everbell.domain.job import US
from everbell.domain.ledger.rewind import LEASE_MAX_US, lease_is_ahead, rewind
from everbell.domain.records import LIVING
from everbell.engine.node_clock import NodeClock
from everbell.engine.run_loop import RunLoop
from everbell.engine.service import Service
from everbell.ports.store import Store

log = logging.getLogger(__name__)

CHECK_S = 0.5
"""How often the service checks the clock."""
JOBS_MAX = 500
"""How many jobs one step rewinds."""


class ClockCorrection(Service):
    """Watches for steps of the clock. After a step back, it plans jobs again from the present.

    1. Claims of this node for times in the future are returned.
    2. Slots that were recorded as missed, skipped or waiting too early are deleted, and the jobs'
       cursors are moved back, a few hundred jobs at a time.
    3. Leases that end far in the future are ended when their nodes stop renewing them.
    """

    name = "clock"
    clock: NodeClock

    def __init__(
        self,
        clock: NodeClock,
        store: Store,
        run_loop: RunLoop,
        *,
        heartbeat_s: float,
        lease_s: float,
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._run_loop = run_loop
        # Less often if heartbeats are rare: the test kit simulates weeks of virtual time.
        self._pause_s = max(CHECK_S, heartbeat_s / 10)
        self._handled_set_backs = 0
        """The value of the clock's ``times_set_back`` for which all jobs are corrected."""
        self._corrected_jobs = 0
        self._lease_s = lease_s
        # When (monotonic) the leases that are ahead really end, by the time of their heartbeat.
        self._lease_ends_s: dict[int, float] = {}

    async def step(self) -> float:
        """Check whether the clock was set back; if so, correct one batch of jobs."""
        self.clock.observe()
        times_set_back = self.clock.times_set_back
        if times_set_back == self._handled_set_backs:
            if self._lease_ends_s:
                await self._watch_leases()
            return self._pause_s
        async with self._run_loop.deciding, self._run_loop.claims.claiming:
            pass  # claims by the wrong time have arrived now, however slow the database is
        now_us = self.clock.now_us()
        await self._run_loop.claims.return_early(now_us)
        # Results that are still to be stored may queue runs for wrong times.
        await self._run_loop.finisher.flush()
        has_found_jobs = await self._rewind_batch(now_us)
        if has_found_jobs:
            return 0.0
        await self._watch_leases()
        if self._corrected_jobs:
            log.warning(
                "clock: it was ahead; planning slots of %d jobs again that were decided too early",
                self._corrected_jobs,
            )
        self._handled_set_backs = times_set_back
        self._corrected_jobs = 0
        self._run_loop.poll_now()
        return self._pause_s

    async def _rewind_batch(self, now_us: int) -> bool:
        """Rewind some of the jobs that are ahead; return False if there are none."""
        ahead_jobs = await self._store.ahead_jobs(now_us, JOBS_MAX)
        job_ids = [ahead.job_id for ahead in ahead_jobs]
        jobs = {job.id: job for job in await self._store.get_jobs(job_ids)}
        # Read the time and the list again after the jobs. In between, a user may have changed
        # some, or another node may have corrected and decided them.
        now_us = self.clock.now_us()
        if jobs:
            ahead_jobs = await self._store.ahead_jobs(now_us, JOBS_MAX)
        rewinds = []
        for ahead in ahead_jobs:
            job = jobs.get(ahead.job_id)
            if job is None:
                continue
            # Slots of an earlier version of the job can't be planned again.
            was_changed = ahead.first_us is not None and ahead.first_us <= job.updated_us
            versions = await self._store.job_versions(job.id) if was_changed else ()
            rewinds.append(rewind(job, ahead.first_us, now_us, versions))
        self._corrected_jobs += await self._store.rewind(rewinds, now_us)
        return bool(ahead_jobs)

    async def _watch_leases(self) -> None:
        """Measure leases that are ahead with the monotonic clock, and end those that expired.

        They can't be moved back at once: nodes that haven't followed the clock yet would declare
        each other dead.
        """
        nodes = await self._store.current_nodes()
        now_us = self.clock.now_us()
        now_s = self.clock.monotonic()
        ends_s: dict[int, float] = {}
        for node in nodes:
            if node.state in LIVING and lease_is_ahead(node, now_us):
                beat_us = node.heartbeat_us
                lease_us = node.lease_until_us - beat_us
                lease_s = lease_us / US if lease_us <= LEASE_MAX_US else self._lease_s
                ends_s[beat_us] = self._lease_ends_s.get(beat_us, now_s + lease_s)
        self._lease_ends_s = ends_s
        expired_beats_us = [beat_us for beat_us, end_s in ends_s.items() if end_s <= now_s]
        if expired_beats_us:
            await self._store.rewind([], now_us, expired_beats_us)
