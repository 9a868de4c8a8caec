"""A semaphore whose limit can change."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable


class Gate:
    """Lets up to ``limit()`` callers in at once, in the order of their arrival."""

    def __init__(self, limit: Callable[[], int]) -> None:
        self._limit = limit
        self._inside = 0
        self._waiting: deque[asyncio.Future[None]] = deque()

    @property
    def demand(self) -> int:
        """How many callers are inside or waiting."""
        return self._inside + len(self._waiting)

    def try_enter(self) -> bool:
        """Enter if that needs no wait, and return whether it didn't."""
        if self._waiting or self._inside >= self._limit():
            return False
        self._inside += 1
        return True

    async def enter(self, *, is_urgent: bool = False) -> None:
        """Wait for room. An urgent caller passes those that are waiting."""
        if self.try_enter():
            return
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if is_urgent:
            self._waiting.appendleft(turn)
        else:
            self._waiting.append(turn)
        self.admit()
        try:
            await turn
        except asyncio.CancelledError:
            if not turn.cancelled():  # the caller was admitted at the same moment
                self.leave()
            raise

    def leave(self) -> None:
        """Make room for the next caller."""
        self._inside -= 1
        self.admit()

    def admit(self) -> None:
        """Let waiting callers in, up to the current limit."""
        while self._waiting and self._inside < self._limit():
            turn = self._waiting.popleft()
            if not turn.cancelled():
                self._inside += 1
                turn.set_result(None)

    async def __aenter__(self) -> None:
        """Enter."""
        await self.enter()

    async def __aexit__(self, *_: object) -> None:
        """Leave."""
        self.leave()
