"""Keeps the results of expensive reads, so that many open pages cost little more than one.

A result is computed again when it is older than ``REST`` times what it cost. On a small database
it is therefore always current. On a large one, callers get the last result at once, while the
next one is computed in the background.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass
from typing import Any

from everbell.ports.clock import Clock

Pause = Callable[[], Awaitable[None]]
"""A long computation awaits this between its steps."""

log = logging.getLogger(__name__)

REST = 50
"""A result stays fresh for this many times as long as it took: 10 s if it took 0.2 s."""
WAIT_S = 0.1
"""Callers wait for a new result until this long after its start, unless it is known to be slow."""
EXPIRED_WAIT_S = 2.0
"""The same, if the last result is too old to be returned."""
QUICK_PART = 0.2
"""If a result takes at most this fraction of a caller's ``wait_s``, the caller gets a new one."""
FULL_SPEED_S = 0.5
"""A computation pauses only after it has worked for this long."""
FIRST_PAUSES = 3
"""The length of a pause while there is no result yet, in multiples of the step before it."""
LATER_PAUSES = 30
"""The same if there is an earlier result, which callers can use meanwhile."""
ABANDONED_S = 600.0
"""A computation ends if no caller has wanted its result for this long."""
KEPT = 500
"""How many results are kept. The one that was wanted least recently is dropped first."""


@dataclass(slots=True)
class _Entry:
    """The result for one key. Times are monotonic seconds."""

    wanted_s: float
    """When a caller last asked for it."""
    value: Any = None
    """The latest result; None = there is none yet."""
    cost_s: float = 0.0
    """How long that result took to compute, without the pauses."""
    started_s: float = 0.0
    """When the latest computation began. It may still be running."""
    ended_s: float = 0.0
    """When ``value`` was finished."""
    fresh_until_s: float = float("-inf")
    has_changed_since_start: bool = False
    """Whether ``Recent.expire`` has reported a change since ``started_s``."""
    task: asyncio.Task[None] | None = None
    """The computation that is running; None = none is."""


class Recent:
    """The latest results by key. The key must include everything that limits what a caller sees."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Hashable, _Entry] = OrderedDict()

    async def get[T](
        self,
        clock: Clock,
        key: Hashable,
        compute: Callable[[Pause], Awaitable[T]],
        *,
        max_age_s: float = float("inf"),
        wait_s: float | None = None,
    ) -> T | None:
        """Return the latest result; None = none is ready. Raises as ``compute``.

        A result that is older than ``max_age_s`` is never returned.

        ``wait_s`` is how long after its start the caller waits for a computation; None = the usual
        short time. If it is given, and the result takes only a small part of it, the result is
        computed again for this caller. It then shows the changes of other processes too.
        """
        now_s = clock.monotonic()
        entry = self._entries.setdefault(key, _Entry(now_s))
        entry.wanted_s = now_s
        self._entries.move_to_end(key)
        if len(self._entries) > KEPT:
            _, oldest = self._entries.popitem(last=False)
            if oldest.task is not None:
                oldest.task.cancel()

        # Besides the end of its fresh time, there are two reasons to compute a result again.
        # Expired: it is too old to return. Outdated: it is quick to compute, and either data has
        # changed or the caller has plenty of time.
        is_expired = entry.value is not None and now_s - entry.ended_s > max_age_s
        is_outdated = entry.has_changed_since_start and entry.cost_s <= WAIT_S
        if wait_s is None:
            wait_s = EXPIRED_WAIT_S if is_expired else WAIT_S
        elif entry.cost_s <= QUICK_PART * wait_s:
            is_outdated = True

        if entry.task is None and (is_expired or is_outdated or now_s >= entry.fresh_until_s):
            entry.started_s = now_s
            entry.fresh_until_s = float("-inf")  # so that a failed computation is repeated
            entry.has_changed_since_start = False
            entry.task = asyncio.get_running_loop().create_task(
                self._refresh(entry, clock, compute)
            )
            entry.task.add_done_callback(_log_failure)

        # Wait for the running computation, unless the last one shows that it will take too long.
        left_s = entry.started_s + wait_s - now_s
        task = entry.task
        if task is not None and left_s > 0 and entry.cost_s <= wait_s:
            await asyncio.wait([task], timeout=left_s)
            if task.done() and not task.cancelled():
                task.result()  # raises the error of `compute`
        value: T | None = entry.value
        return value if now_s - entry.ended_s <= max_age_s else None

    def renew(self, clock: Clock, key: Hashable, *, older_than_s: float) -> None:
        """End the fresh time of an old result, so that the next ``get`` starts a computation."""
        entry = self._entries.get(key)
        if entry is not None and clock.monotonic() - entry.ended_s > older_than_s:
            entry.fresh_until_s = float("-inf")

    def is_computing(self, key: Hashable) -> bool:
        """Return whether a new result is being computed."""
        entry = self._entries.get(key)
        return entry is not None and entry.task is not None

    def expire(self) -> None:
        """Compute quick results again when they are next wanted, because something has changed."""
        for entry in self._entries.values():
            entry.has_changed_since_start = True

    async def _refresh(
        self, entry: _Entry, clock: Clock, compute: Callable[[Pause], Awaitable[Any]]
    ) -> None:
        """Compute and store a result. A long computation pauses, to leave the CPU to other work."""
        worked_s = 0.0
        began_s = clock.monotonic()

        async def pause() -> None:
            nonlocal worked_s, began_s
            now_s = clock.monotonic()
            if now_s - entry.wanted_s > ABANDONED_S:
                raise asyncio.CancelledError
            step_s = now_s - began_s
            worked_s += step_s
            if worked_s > FULL_SPEED_S:
                pauses = FIRST_PAUSES if entry.value is None else LATER_PAUSES
                running = sum(other.task is not None for other in self._entries.values())
                # Concurrent computations pause longer, so that together they use as much CPU as
                # one. With pauses of 3, one alone works for 1 step and sleeps for 3. Each of two
                # works for 1 and sleeps for 7. Both cases take a quarter of a core.
                round_steps = (pauses + 1) * running
                await clock.sleep((round_steps - 1) * step_s)
            began_s = clock.monotonic()

        try:
            entry.value = await compute(pause)
            now_s = clock.monotonic()
            entry.ended_s = now_s
            entry.cost_s = worked_s + now_s - began_s
            entry.fresh_until_s = now_s + REST * entry.cost_s
        finally:
            entry.task = None


def _log_failure(task: asyncio.Task[None]) -> None:
    if task.cancelled():
        return
    if error := task.exception():
        log.info("a summary of the ledger could not be computed: %s", error)
