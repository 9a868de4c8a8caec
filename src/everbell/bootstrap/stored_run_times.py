"""The *run time* for a process without a node (``domain/cluster/run_time.py``)."""

import math

from everbell.domain.cluster.run_time import NodeTime, node_times, shift_to_run_time_us
from everbell.ports.clock import Clock
from everbell.ports.store import Store
from everbell.ports.store_clock import HasClock

CACHED_S = 5.0
"""An application may request thousands of reminders at once."""


class StoredRunTimes:
    """Reads the times of the nodes from their heartbeats, when a request needs them."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._times: list[NodeTime] = []
        self._own_ahead_us = 0
        self._read_again_s = -math.inf

    async def shift_us(self, run_on: str) -> int:
        """Return the run time for this ``run_on``, minus the clock's time. Raises StoreError."""
        if self._clock.monotonic() >= self._read_again_s:
            await self._read()
        return shift_to_run_time_us(self._times, run_on, self._own_ahead_us)

    async def _read(self) -> None:
        nodes = await self._store.current_nodes()
        before_us = self._clock.now_us()
        database_us = before_us
        if isinstance(self._store, HasClock):
            database_us = (await self._store.read_clock()).now_us
        after_us = self._clock.now_us()
        # The database read its clock at some moment between the two. Assume the nearest one, so
        # that a slow reply doesn't look like a wrong clock.
        own_us = min(max(database_us, before_us), after_us)
        self._own_ahead_us = own_us - database_us
        self._times = node_times(nodes, database_us, has_clock=isinstance(self._store, HasClock))
        self._read_again_s = self._clock.monotonic() + CACHED_S
