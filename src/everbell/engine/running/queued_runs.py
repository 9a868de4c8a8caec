"""Claims runs from the queue in the database, as far as this node has capacity for them.

The run loop calls ``take`` in each iteration. With Redis, other nodes also offer the runs that
they queue, and ``take_offered`` claims those.

A *lane* has the runs of one project that call the same destination or function. A ``Capacity`` says
how many runs of each lane fit on this node. One lane with 100,000 queued runs could fill every
batch, so such a lane is regularly *left out* of a batch, and the runs behind it get a turn.
"""

import math
from collections.abc import Sequence

from everbell.config.schema import Settings
from everbell.domain.projects.sharing import Capacity
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.lanes import Lane
from everbell.domain.times import US
from everbell.engine.job_cache.catalog import Catalog
from everbell.engine.running.inflight import InFlight
from everbell.engine.running.other_machines import OtherMachines
from everbell.ports.clock import Clock
from everbell.ports.store import RunStore

EARLY_OFFER_US = US // 2
"""Clocks differ, so an offered run may be claimed this long before its time by the local clock."""
CLAIMS_MAX = 100
"""Queued runs that one iteration claims. They go through each step of an attempt together, and
other runs wait for the event loop meanwhile."""
ROTATION_US = US // 5
"""Lanes that fill whole batches are left out of a batch this often, so other lanes get a turn."""
_LEFT_OUT_MAX = CLAIMS_MAX
"""When more lanes than this are left out, all are served again. Without a limit, the lane that was
left out first could wait for any number of others. A single batch can have this many lanes."""
OFFERS_MAX = 100
"""Offers taken at once while no worker is free: callbacks don't need one."""
NEVER_US = 1 << 62
"""A time that is later than any real time."""
SCAN_PAUSE_FACTOR = 4
"""After a full scan, the node only polls for this many times as long as that took. So a queue
that stays blocked takes about a fifth of the node's time at most, besides the usual polls."""
SCAN_PAUSE_MAX_S = 5.0
"""The limit of that pause: a full scan may also have taken long because the database was slow."""


class _ScanPace:
    """Decides whether a search that hasn't reached the end of the queue continues at once.

    A full scan of the queue can take several searches (``Store.is_queue_searched``).
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._continued_since_s: float | None = None
        self._paused_until_s = -math.inf

    def must_continue(self, *, is_complete: bool) -> bool:
        """Note the end of a search; return whether the next one follows without a pause."""
        now_s = self._clock.monotonic()
        if is_complete and self._continued_since_s is not None:
            pause_s = SCAN_PAUSE_FACTOR * (now_s - self._continued_since_s)
            self._paused_until_s = now_s + min(pause_s, SCAN_PAUSE_MAX_S)
            self._continued_since_s = None
        if is_complete or now_s < self._paused_until_s:
            return False
        if self._continued_since_s is None:
            self._continued_since_s = now_s
        return True


class QueuedRuns:
    """Claims queued runs: manual, chained, returned or taken over. Methods raise StoreError."""

    def __init__(
        self,
        clock: Clock,
        store: RunStore,
        *,
        settings: Settings,
        catalog: Catalog,
        inflight: InFlight,
        other_machines: OtherMachines,
        labels: tuple[str, ...] | None,
    ) -> None:
        self._store = store
        self._catalog = catalog
        self._inflight = inflight
        self._other_machines = other_machines
        self._labels = labels
        self._batch_size = min(settings.engine.batch_size, CLAIMS_MAX)
        self._max_queue = settings.engine.max_queue
        self._sweep_us = int(settings.redis.sweep * US)
        self.is_requested = False
        """Whether the next search includes all due runs, without waiting for their offers."""
        self.has_more = False
        """Whether the next search should follow at once: the last one filled a batch, left lanes
        out, or didn't reach the end of a long queue."""
        self._expected_us = NEVER_US
        """When a queued run that no node will offer is due; ``NEVER_US`` = none is expected."""
        self._left_out: set[Lane] = set()
        """Lanes that have filled whole batches, and get no runs in the next one."""
        self._left_out_at_us = 0
        self._pace = _ScanPace(clock)

    def request_full_search(self) -> None:
        """Make the next search include all due runs, even those that no other node has offered."""
        self.is_requested = True

    def drop_request(self) -> None:
        """Forget a requested search, on a node that claims no runs."""
        self.is_requested = False

    def expect_run(self, due_us: int) -> None:
        """Note when the next queued run is due. No other node will offer that run."""
        self._expected_us = due_us

    def space(self) -> int:
        """Return how many more runs may wait on this node. Retries that aren't due don't count."""
        return self._max_queue - self._inflight.unstarted() + self._inflight.waiting_retries

    def offers_wanted(self) -> int:
        """Return how many offers of queued runs to take."""
        capacity = self._inflight.ready.capacity(self.space())
        return max(capacity.free_workers, min(capacity.free_connections, OFFERS_MAX), 0)

    def _capacity(self) -> Capacity:
        capacity = self._inflight.ready.capacity(self.space())
        # Don't claim jobs that this node can't run, as when it lacks their function, nor retries
        # that it has just passed on to another machine.
        capacity.without_jobs = frozenset(self._catalog.left_to_others())
        capacity.without_attempts = self._other_machines.left_to_them()
        return capacity

    async def take(self, node_id: str, now_us: int, *, receives_offers: bool) -> list[Run]:
        """Claim due runs from the queue, and return them.

        A node that receives offers claims only runs that have been due for ``redis.sweep``, because
        their offers seem lost. It claims all due runs after ``request_full_search``, or once the
        time of ``expect_run`` has passed.
        """
        capacity = self._capacity()
        for lane in self._left_out:
            capacity.ration(lane, 0)

        # Claim the runs that are due by `due_by_us`. If that fails, a full search is still owed.
        takes_all = self.is_requested or self._expected_us <= now_us
        self.is_requested = False  # now, so that a request during the claim isn't lost
        due_by_us = now_us
        if receives_offers and not takes_all:
            due_by_us -= self._sweep_us
        try:
            taken = await self._claim(node_id, due_by_us, capacity)
        except BaseException:
            if takes_all:
                self.is_requested = True
            raise
        if self._expected_us <= now_us:
            self._expected_us = NEVER_US  # this search has included the expected run

        lanes = set(map(self._catalog.lane, taken))
        is_whole_batch = len(taken) == self._batch_size
        # Decide whether to search again at once. That depends on the lanes that this search left
        # out, so it comes before `_rotate_lanes` chooses the next ones.
        self.has_more = self._must_continue_scan() or is_whole_batch or bool(self._left_out)
        self._rotate_lanes(lanes, now_us, is_whole_batch=is_whole_batch)

        if takes_all and (self.has_more or not self._store.is_queue_searched):
            # The remaining runs may never be offered, so the next search must include them too.
            self.is_requested = True
        elif takes_all and self._inflight.ready.backlogged:
            # A lane is *backlogged* after its runs waited here so long that they were returned.
            # This search was complete, so a lane that had capacity and got no run has none left in
            # the database, and its backlog is over.
            self._inflight.ready.clear_backlog(capacity, lanes)
        return taken

    def _must_continue_scan(self) -> bool:
        return self._pace.must_continue(is_complete=self._store.is_queue_searched)

    def _rotate_lanes(self, served: set[Lane], now_us: int, *, is_whole_batch: bool) -> None:
        """Choose the lanes that the next batch leaves out, so that no backlog hides other lanes.

        Every ``ROTATION_US``, the lanes of a whole batch are left out. As long as the next batches
        are whole too, their lanes are added. After that, all lanes are served again.
        """
        if not is_whole_batch or len(self._left_out) > _LEFT_OUT_MAX:
            self._left_out = set()
            return
        is_rotation_due = abs(now_us - self._left_out_at_us) >= ROTATION_US  # the clock may go back
        if self._left_out or is_rotation_due:
            self._left_out |= served
            self._left_out_at_us = now_us

    async def take_alerts(self, node_id: str, now_us: int) -> list[Run]:
        """Claim only messages to people."""
        capacity = self._capacity()
        # Messages have a limit of their own, and need neither a worker nor a connection. Every
        # other run needs one of the two, so none of those is claimed.
        capacity.free_workers = 0
        capacity.free_connections = 0
        alerts = await self._claim(node_id, now_us, capacity)
        self.has_more = self._must_continue_scan()
        return alerts

    async def take_offered(self, node_id: str, now_us: int, keys: Sequence[RunKey]) -> list[Run]:
        """Claim runs that are due by the clock of the node that offered them.

        If the local clock is a little behind, they wait here, like slots that are claimed ahead.
        """
        latest_us = max((key.slot_us for key in keys), default=now_us)
        at_us = max(now_us, min(latest_us, now_us + EARLY_OFFER_US))
        return await self._claim(node_id, at_us, self._capacity(), keys)

    async def _claim(
        self, node_id: str, at_us: int, capacity: Capacity, keys: Sequence[RunKey] | None = None
    ) -> list[Run]:
        limit = self._batch_size if keys is None else len(keys)
        runs = await self._store.take_queued(
            node_id, at_us, limit, keys, capacity=capacity, labels=self._labels
        )
        await self._catalog.load_claimed(runs)
        return runs
