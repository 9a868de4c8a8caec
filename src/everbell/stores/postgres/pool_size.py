"""Decides how many connections a pool may have: few while idle, and no more than the server gives.

The loops of an idle node poll at the same moments, so simultaneous calls alone don't mean load. A
pool is *under load* if calls want more than its idle connections for a noticeable part of a second.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable

IDLE_SIZE = 2
"""With the connections for heartbeats and presence, an idle node has four."""
SAMPLE_S = 0.02
LOAD_SAMPLES = 6
LOAD_WINDOW_S = 1.0
"""The pool is under load if ``LOAD_SAMPLES`` within this time have found it crowded."""
KEEP_S = 5.0
"""How long the pool stays large after a single burst, such as the start of a node."""
KEEP_RECURRING_S = 70.0
"""The same if the load recurs within this time, so that a burst each minute doesn't reconnect."""
ASK_AGAIN_S = 2.0
ASK_AGAIN_MAX_S = 30.0
"""After a refusal, the pool may ask the server for one more connection each ``ASK_AGAIN_S``. While
the server keeps refusing, that time doubles up to this maximum."""


class PoolSize:
    """The limit of one pool, up to ``maximum``. ``on_change`` is called when it may have changed.

    ``demand`` returns how many calls have or want a connection. ``granted`` is how many the server
    gives, as far as the pool knows.
    """

    def __init__(
        self, maximum: int, demand: Callable[[], int], on_change: Callable[[], None]
    ) -> None:
        self._maximum = maximum
        self._demand = demand
        self._on_change = on_change
        self.granted = maximum
        self._ask_again_s = ASK_AGAIN_S
        self.idle_size = IDLE_SIZE
        self._was_refused = False
        self._is_large = False
        self._crowded_at: deque[float] = deque([-math.inf], maxlen=LOAD_SAMPLES)
        self._loaded_at = -math.inf
        self._keep_s = KEEP_S
        self._timers: dict[Callable[[], None], asyncio.TimerHandle] = {}

    def limit(self) -> int:
        """Return how many connections the pool may have now."""
        return self.granted if self._is_large else min(self.granted, self.idle_size)

    def on_call(self) -> None:
        """Note that one more call is about to want a connection."""
        if self._demand() >= self.idle_size and self._sample not in self._timers:
            self._call_later(SAMPLE_S, self._sample)

    def on_refused(self, open_count: int) -> None:
        """Note that the server leaves the pool only this many connections."""
        self.granted = max(min(open_count, self.granted), 1)
        self._was_refused = True
        self._call_later(self._ask_again_s, self._ask_again)

    def on_accepted(self) -> None:
        """Note that a login has succeeded."""
        self._ask_again_s = ASK_AGAIN_S

    def on_outage(self) -> None:
        """Note that no connection is left. Earlier refusals must not slow down the recovery."""
        self.granted = self._maximum

    def close(self) -> None:
        """Stop the timers."""
        for timer in self._timers.values():
            timer.cancel()

    def _sample(self) -> None:
        if self._demand() <= self.idle_size:
            del self._timers[self._sample]
            return
        self._call_later(SAMPLE_S, self._sample)
        now_s = asyncio.get_running_loop().time()
        self._crowded_at.append(now_s)
        if now_s - self._crowded_at[0] <= LOAD_WINDOW_S:
            self._grow(now_s)

    def _grow(self, now_s: float) -> None:
        if not self._is_large:
            is_recurring = now_s - self._loaded_at < KEEP_RECURRING_S
            self._keep_s = KEEP_RECURRING_S if is_recurring else KEEP_S
            self._is_large = True
            self._on_change()
        self._loaded_at = now_s
        self._call_later(self._keep_s, self._shrink)

    def _shrink(self) -> None:
        self._is_large = False
        self._on_change()

    def _ask_again(self) -> None:
        # Doubled here, so that several logins that were refused together count once.
        if self._was_refused:
            self._was_refused = False
            self._ask_again_s = min(self._ask_again_s * 2, ASK_AGAIN_MAX_S)
        if self.granted < self._maximum:
            self.granted += 1
            self._call_later(ASK_AGAIN_S, self._ask_again)
            self._on_change()

    def _call_later(self, delay_s: float, step: Callable[[], None]) -> None:
        """Set the one timer of a step."""
        if step in self._timers:
            self._timers[step].cancel()
        self._timers[step] = asyncio.get_running_loop().call_later(delay_s, step)
