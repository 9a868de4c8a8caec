"""Divides the rate of a destination among the nodes of a cluster, without any messages. Pure.

A request starts only at a *tick*. Tick number k is k / rate seconds after the epoch, so all nodes
agree on it. A *sender* is a node that takes callbacks. Each of n senders uses every n-th tick.
"""

import math
from collections.abc import Callable, Sequence

from everbell.domain.cluster.node import Node
from everbell.domain.machines.takers import is_live_worker
from everbell.domain.times import US

GRACE_S = 0.02
"""A tick can be used this late. Timers count milliseconds, so a high rate needs several at once."""
GRACE_TICKS = 0.1
"""A tick can also be this late, as a fraction of the gap between ticks. At a low rate, losing one
means a long wait for the next."""
UNSENT_S = 0.1
"""Between taking its tick and being sent, a request may wait for the database. If that is slow,
requests pile up and then leave together. So at most this many seconds' worth may be unsent."""
NO_RANK_WAIT_S = 0.1
"""A node that isn't a known sender asks again after this time."""


class Senders:
    """The ``count`` of senders, and this node's ``rank`` among them; None = it has no ticks."""

    def __init__(self, now_us: Callable[[], int]) -> None:
        self.now_us = now_us
        self.count = 1
        self.rank: int | None = None

    def on_nodes_seen(self, nodes: Sequence[Node], own_id: str) -> None:
        """Rank the live workers that aren't drained."""
        now_us = self.now_us()
        ids = sorted(node.id for node in nodes if is_live_worker(node, now_us))
        self.count = max(len(ids), 1)
        self.rank = ids.index(own_id) if own_id in ids else None


class SharedRate:
    """This node's ticks for one destination. It is used like ``RateLimit``.

    It ignores the monotonic times that it gets, because nodes share only the wall clock.
    ``reserved`` counts the requests that have taken a tick, and aren't sent yet. Their
    ``RequestPermit`` lowers it again.
    """

    def __init__(self, rate: float, senders: Senders) -> None:
        self._rate = rate
        self._senders = senders
        self._grace_ticks = max(GRACE_S * rate, GRACE_TICKS)
        self._now_ticks = 0.0
        self._first_free_tick = 0
        self.reserved = 0

    def wait_s(self, _now_s: float) -> float:
        """Return the seconds until a tick can be reserved; 0 = now."""
        if self._senders.rank is None:
            return NO_RANK_WAIT_S
        self._read_clock()
        wait_s = max(self._next_own_tick() - self._now_ticks, 0.0) / self._rate
        if self.reserved >= UNSENT_S * self._rate / self._senders.count:
            return max(wait_s, GRACE_S / 2)  # ask again before the tick expires
        return wait_s

    def tokens_within(self, seconds: float, _now_s: float) -> int:
        """Return how many ticks can be reserved from now until that much time has passed."""
        if self._senders.rank is None:
            return 0
        self._read_clock()
        last_tick = math.floor(self._now_ticks + seconds * self._rate)
        return len(range(self._next_own_tick(), last_tick + 1, self._senders.count))

    def reserve(self) -> None:
        """Take a tick, after ``wait_s`` has returned 0."""
        self.reserved += 1
        self._take_tick()

    def spend(self, _now_s: float) -> None:
        """Take the next tick for a request that has none, such as a part of a split batch."""
        self._read_clock()
        self._take_tick()

    def _take_tick(self) -> None:
        self._first_free_tick = self._next_own_tick() + 1

    def _next_own_tick(self) -> int:
        rank = self._senders.rank or 0
        return self._first_free_tick + (rank - self._first_free_tick) % self._senders.count

    def _read_clock(self) -> None:
        """Drop the ticks that have expired, and follow a clock that was set back."""
        now_ticks = self._senders.now_us() / US * self._rate
        if now_ticks < self._now_ticks:
            self._first_free_tick -= math.floor(self._now_ticks - now_ticks)
        self._now_ticks = now_ticks
        oldest_tick = math.ceil(now_ticks - self._grace_ticks)
        self._first_free_tick = max(self._first_free_tick, oldest_tick)
