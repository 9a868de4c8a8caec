"""Slows down the guessing of passwords, without locking out their owners or delaying jobs.

Each node counts separately. A browser that has signed in under a name before is *known* (OWASP's
"device cookies"). It has its own count, and known browsers share a separate queue, so strangers
can't use up either.
"""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from everbell.ports.clock import Clock
from everbell.serving.limits import MAX_BUCKETS, RateLimited

FREE_PER_PLACE = 5
"""Attempts for a name without a pause, from one address or one known browser."""
FREE_PER_NAME = 30
"""Attempts for a name without a pause, from all unknown browsers together."""
LONGEST_PAUSE_S = 60.0
FORGET_S = 3600.0
WAITING = 8
"""Attempts that wait for their hash in each queue; further ones are refused."""
REST = 3
"""While attempts wait, a queue rests this many times as long as each took, to spare the CPU."""


class Queue:
    """Computes one hash at a time, in a thread. It has the interface of ``services.offload``."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.waiting = 0
        self._lock = asyncio.Lock()
        self._rest_until_s = 0.0

    async def run[**P, T](self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Return the result of ``work``."""
        now = self._clock.monotonic
        async with self._lock:
            if self.waiting > 1 and self._rest_until_s > now():
                await self._clock.sleep(self._rest_until_s - now())
            begun_s = now()
            try:
                return await asyncio.to_thread(work, *args, **kwargs)
            finally:
                rest_s = min(REST * (now() - begun_s), 1.0)
                self._rest_until_s = now() + rest_s


class Guesses:
    """The recent attempts for each name. Lives as long as the application."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        # The count and the time of the last attempt, by name and by browser or address. The key
        # (name, "") counts the attempts of all unknown browsers.
        self._attempts: OrderedDict[tuple[str, str], tuple[int, float]] = OrderedDict()
        self._known_browsers = Queue(clock)
        self._other_browsers = Queue(clock)

    @asynccontextmanager
    async def attempt(self, name: str, address: str, browser: str = "") -> AsyncIterator[Queue]:
        """Count an attempt, and yield the queue for its hash. Raises RateLimited.

        ``browser`` identifies one that is known for the name. The attempt counts before it is
        checked, so that many at once gain nothing, and is forgiven if the block succeeds.
        """
        place = (name, browser or address or "?")
        queue = self._known_browsers if browser else self._other_browsers
        free_attempts = {place: FREE_PER_PLACE}
        if not browser:
            free_attempts[name, ""] = FREE_PER_NAME
        wait_s = max(self._wait_s(key, free) for key, free in free_attempts.items())
        if wait_s > 0 or queue.waiting >= WAITING:
            wait_s = max(wait_s, 1.0)
            hint = f"try again in {wait_s:.0f} s"
            raise RateLimited("there were too many attempts", hint=hint, retry_after_s=wait_s)
        for key in free_attempts:
            count, _ = self._count(key)
            self._attempts[key] = (count + 1, self._clock.monotonic())
            self._attempts.move_to_end(key)
        while len(self._attempts) > MAX_BUCKETS:
            self._attempts.popitem(last=False)
        queue.waiting += 1
        try:
            yield queue
        finally:
            queue.waiting -= 1
        for key in free_attempts:
            self._attempts.pop(key, None)

    def _count(self, key: tuple[str, str]) -> tuple[int, float]:
        """Return the number of attempts, and the seconds since the last."""
        count, last_s = self._attempts.get(key, (0, 0.0))
        age_s = self._clock.monotonic() - last_s
        if age_s >= FORGET_S:
            count = 0
        return count, age_s

    def _wait_s(self, key: tuple[str, str], free: int) -> float:
        count, age_s = self._count(key)
        if count < free:
            return 0.0
        doublings = min(count - free, 10)  # a much larger exponent would overflow
        pause_s = min(2.0**doublings, LONGEST_PAUSE_S)
        return pause_s - age_s
