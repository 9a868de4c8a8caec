"""Reads the jobs whose next slot comes soon: step 1 of the run loop.

Usually that is one read. In a *burst*, such as 50,000 jobs at midnight, more jobs are due than fit
into one batch. Batches come oldest slot first, so a job that runs every second would have to wait
for the whole burst. Extra reads therefore let such jobs *overtake* it.

Jobs are divided into *shards*, which ``engine/cluster/placement.py`` assigns to the nodes. A node
reads the jobs of its own shards, and those of other shards only when their node has fallen behind.
"""

from collections import Counter
from collections.abc import Collection
from functools import partial

from everbell.domain.ledger.decision import DueJob
from everbell.domain.times import US
from everbell.engine.base.loads import Loads
from everbell.engine.job_cache.catalog import Catalog
from everbell.engine.results.finisher import Finisher
from everbell.engine.running.queued_runs import NEVER_US
from everbell.ports.clock import Clock
from everbell.ports.store import OwnShards, RunStore

FAIR_SHARE_DIVISOR = 10
"""A project with more than a tenth of the due jobs must not delay the others."""
RECENT_US = 2 * US
"""A slot that is at most this late goes ahead of a burst; older ones wait for their turn."""


class DueJobReader:
    """Reads batches of due jobs, and remembers whether the last batch was part of a burst."""

    def __init__(
        self,
        clock: Clock,
        store: RunStore,
        *,
        catalog: Catalog,
        loads: Loads,
        finisher: Finisher,
        look_ahead_us: int,
    ) -> None:
        self._clock = clock
        self._store = store
        self._catalog = catalog
        self._loads = loads
        self._finisher = finisher
        # Slots are claimed up to `look_ahead_us` before their time. Searching for overtaking jobs
        # twice in that span is often enough to claim them before they are due.
        self._overtaking_period_s = look_ahead_us / US / 2
        self._next_overtaking_s = 0.0
        self._burst_slot_us = NEVER_US
        """The latest slot in the last batch; ``NEVER_US`` = that batch wasn't full."""
        self.read_until_us = 0
        """The time (us) up to which the last read searched; 0 = it found no jobs."""

    async def read(
        self,
        until_us: int,
        batch_size: int,
        own_shards: OwnShards | None,
        labels: Collection[str] | None,
    ) -> list[DueJob]:
        """Return jobs whose next slot is due by ``until_us``, those of ``own_shards`` first."""
        # Jobs that this node can't plan stay due, and must not fill the batch.
        size = batch_size + len(self._catalog.unusable)
        read_shards = partial(self._store.due, until_us, size, labels=labels)

        # `own_shards` also selects the late jobs of other nodes. In a burst all jobs become late,
        # so all nodes would plan the same ones. `assigned_shards` therefore selects other nodes'
        # jobs only if they are older than the burst. When that finds nothing, our own part is done,
        # and we help the others.
        assigned_shards = (
            None if own_shards is None else own_shards.own_from(self._burst_slot_us, until_us)
        )
        self._finisher.on_read()
        due = await read_shards(assigned_shards)
        if not due and assigned_shards != own_shards:
            due = await read_shards(own_shards)
        self._burst_slot_us = due[-1].next_slot_us if len(due) >= size else NEVER_US
        self.read_until_us = until_us if due else 0

        # The finisher stores results in the background, so the read may have counted a run as
        # active that has ended. That must not make its job skip the next slot, so store the results
        # and read again. `on_read` marks the start of a read: it may miss results stored later.
        if self._finisher.outdated(due):
            await self._finisher.flush()
            self._finisher.on_read()
            due = await read_shards(own_shards)

        now_s = self._clock.monotonic()
        is_burst = len(due) >= size
        if not is_burst or now_s < self._next_overtaking_s:
            return due
        self._next_overtaking_s = now_s + self._overtaking_period_s
        overtaking = await self._overtaking_jobs(due, until_us, size, own_shards, labels)
        jobs_by_id = {job.id: job for job in (*overtaking, *due)}
        return list(jobs_by_id.values())

    async def _overtaking_jobs(
        self,
        burst: list[DueJob],
        until_us: int,
        size: int,
        own_shards: OwnShards | None,
        labels: Collection[str] | None,
    ) -> list[DueJob]:
        """Return the due jobs that go ahead of a burst. A job may appear more than once."""
        read = partial(self._store.due, until_us, size, own_shards, labels=labels)
        jobs: list[DueJob] = []

        # Jobs of the projects that haven't caused the burst.
        if self._catalog.has_several_projects:
            counts = Counter(job.project_id for job in burst)
            busy_projects = [
                project_id
                for project_id, count in counts.items()
                if count * FAIR_SHARE_DIVISOR > len(burst)
            ]
            jobs += await read(without=busy_projects)

        # Frequent jobs, which would lose slots while they wait.
        frequent_ids = self._loads.more_frequent(burst[-1].id, size)
        if frequent_ids:
            jobs += await read(among=frequent_ids)

        # If the burst is already late: later slots, which can still start on time.
        now_us = self._clock.now_us()
        if self._burst_slot_us < now_us:
            jobs += await read(after_us=max(self._burst_slot_us, now_us - RECENT_US))
        return jobs
