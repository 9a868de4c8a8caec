"""Starts a burst of callbacks in groups, and in smaller groups while the node is short of CPU.

The run loop starts up to ``group_size`` callbacks, and then calls ``pause_after_group``. The pause
is counted in iterations of the event loop.
"""

import asyncio
from collections.abc import Callable

from everbell.ports.clock import Clock

GROUP_MIN = 8
"""A burst begins with this many callbacks, which then open the connections that others reuse."""
GROUP_MAX = 50
"""The most callbacks in one group."""
GROWTH = 1.01
"""Each group is 1% larger than the one before. Larger groups are cheaper to store, but each of
their callbacks needs a connection, whose TLS handshake can cost as much as ten calls."""
BURST_GAP_S = 1.0
"""After this long without a whole group, a new burst begins. Idle connections close about then."""
ITERATIONS_PER_GROUP = 4
"""How many iterations of the event loop pass after a group of callbacks, so that the next group can
reuse its connections."""
YIELDED_ITERATIONS = 16
"""The longer pause that applies while many failures wait for their alert. Sending the first message
takes a few hundred iterations, so with short pauses it would only go out after the whole burst. An
iteration without work takes almost no time."""
SLOW_S = 0.2
"""If those iterations take longer, the node is overloaded. Each callback that finds no open
connection then needs a handshake, which costs far more than the call. Many of them at once would
delay the node's polls and heartbeats, and use up the timeouts of the callbacks."""


class Pacer:
    """Calls ``start`` in a later iteration of the event loop. Several requests result in one call.

    ``has_urgent_work`` returns whether other work needs the CPU more than the burst does.
    """

    def __init__(
        self,
        clock: Clock,
        start: Callable[[], None],
        has_urgent_work: Callable[[], bool] = lambda: False,
    ) -> None:
        self._has_urgent_work = has_urgent_work
        self._size: float = GROUP_MIN
        self._is_pausing = False
        self._clock = clock
        self._start = start
        self._iterations_left = 0
        """Iterations until ``start`` is called; 0 = no call is planned."""
        self._paused_at_s = 0.0

    def group_size(self) -> int:
        """Return how many callbacks one call of ``start`` may begin."""
        if self._clock.monotonic() - self._paused_at_s > BURST_GAP_S or self._has_urgent_work():
            self._size = GROUP_MIN
        return int(self._size)

    def must_wait(self) -> bool:
        """Return whether no run may start until the pause after the last group has ended.

        That is so while groups are below their full size. They only reach it on a node that keeps
        up, and there a run that comes due during a pause may start at once.
        """
        return self._is_pausing and self._size < GROUP_MAX

    def start_soon(self) -> None:
        """Call ``start`` in the next iteration, unless a call is already planned."""
        if not self._iterations_left:
            self._start_after(iterations=1)

    def pause_after_group(self) -> None:
        """Call ``start`` after the pause for the group that has just started."""
        if self._is_pausing:
            return
        self._start_after(
            iterations=YIELDED_ITERATIONS if self._has_urgent_work() else ITERATIONS_PER_GROUP
        )
        self._is_pausing = True
        self._paused_at_s = self._clock.monotonic()

    def _start_after(self, *, iterations: int) -> None:
        """Plan the call of ``start``, or move the call that is already planned."""
        is_counting_down = self._iterations_left > 0
        self._iterations_left = iterations
        if not is_counting_down:
            asyncio.get_running_loop().call_soon(self._on_iteration)

    def _on_iteration(self) -> None:
        self._iterations_left -= 1
        if self._iterations_left:
            asyncio.get_running_loop().call_soon(self._on_iteration)
            return
        if self._is_pausing:
            self._is_pausing = False
            is_slow = self._clock.monotonic() - self._paused_at_s > SLOW_S
            self._size = GROUP_MIN if is_slow else min(self._size * GROWTH, GROUP_MAX)
        self._start()
