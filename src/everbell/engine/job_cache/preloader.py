"""Caches the jobs that are due soon, so that the run loop only has to plan and claim them.

Reading and parsing a job costs about as much as planning and claiming its slot. In a burst, that
work doesn't fit into the look-ahead, and would compete with the starts. The preloader claims
nothing, so it can't delay a change: a job with a new version is simply read again.

A node with a whole core and a local database gains nothing. A node with half a core, or with a
distant database, starts such a burst sooner.
"""

from collections.abc import Collection
from functools import partial
from typing import NamedTuple

from everbell.domain.times import US
from everbell.engine.base.service import IDLE_S, Service
from everbell.engine.job_cache.catalog import Catalog
from everbell.ports.clock import Clock
from everbell.ports.store import OwnShards, RunStore

AHEAD_US = 3 * US
"""Jobs that are due within this time are cached."""
EVERY_US = US
"""How often to search for them. Jobs that are due even sooner are left to the run loop."""
JOBS_MAX = 20_000
"""The most jobs that one search finds. The others are read when they are planned."""
SAMPLE = 25
"""If the first jobs of a search are cached, the others probably are too: they ran before. Finding
them all again would add about a tenth to the cost of each run."""
BATCH = 250
"""Jobs in one read. The event loop does nothing else while it parses them."""


class _Search(NamedTuple):
    """The jobs that this node decides, as in ``Store.due``."""

    own_shards: OwnShards | None
    labels: Collection[str] | None


class Preloader(Service):
    """Reads jobs into the catalog. It sleeps until ``expect`` announces a slot that is near."""

    name = "preloader"

    def __init__(self, clock: Clock, store: RunStore, catalog: Catalog) -> None:
        super().__init__(clock)
        self._store = store
        self._catalog = catalog
        self._searched_until_us = 0
        self._requested: _Search | None = None

    def expect(
        self, next_us: int, own_shards: OwnShards | None, labels: Collection[str] | None
    ) -> None:
        """Note when this node has work next. Nothing is cached while the node is behind."""
        now_us = self.clock.now_us()
        until_us = now_us + AHEAD_US
        if self._searched_until_us > until_us:  # the clock has gone back
            self._searched_until_us = 0
        is_search_due = until_us - self._searched_until_us >= EVERY_US
        if is_search_due and now_us < next_us <= until_us:
            self._requested = _Search(own_shards, labels)
            self.wake()

    async def step(self) -> float:
        """Search once, and read the jobs that aren't cached."""
        search = self._requested
        self._requested = None
        if search is None or not self._catalog.has_spare_capacity():
            return IDLE_S
        now_us = self.clock.now_us()
        after_us = max(self._searched_until_us, now_us + EVERY_US)
        until_us = now_us + AHEAD_US
        self._searched_until_us = until_us
        read = partial(self._store.due, until_us, after_us=after_us, labels=search.labels)
        due = await read(SAMPLE, search.own_shards)
        if all(self._catalog.get(job.id, job.version) for job in due):
            return IDLE_S
        if len(due) == SAMPLE:
            due = await read(JOBS_MAX, search.own_shards)
        for first in range(0, len(due), BATCH):
            if not self._catalog.has_spare_capacity():
                break  # later jobs would push out those that are needed sooner
            await self._catalog.load([(job.id, job.version) for job in due[first : first + BATCH]])
        return IDLE_S
