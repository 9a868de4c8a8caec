"""A semaphore whose limit can change."""

import asyncio
from collections import deque
from collections.abc import Callable


class Gate:
    """Lets up to ``limit()`` callers in at once, in the order of their arrival."""

    def __init__(self, limit: Callable[[], int]) -> None:
        self._limit = limit
        self._inside = 0
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def __aenter__(self) -> None:
        """Wait for room."""
        if not self._waiting and self._inside < self._limit():
            self._inside += 1
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append(waiter)
        self._admit()
        try:
            await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled():  # the caller was admitted at the same moment
                self._leave()
            raise

    async def __aexit__(self, *_: object) -> None:
        """Make room for the next caller."""
        self._leave()

    def _leave(self) -> None:
        self._inside -= 1
        self._admit()

    def _admit(self) -> None:
        while self._waiting and self._inside < self._limit():
            waiter = self._waiting.popleft()
            if not waiter.cancelled():
                self._inside += 1
                waiter.set_result(None)
