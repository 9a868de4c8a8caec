"""An event that costs almost nothing until a task waits for it."""

from __future__ import annotations

import asyncio
from typing import Literal


class LazyEvent(asyncio.Event):
    """Each attempt has two events, and for most attempts nobody waits for them.

    This class replaces all of its base's methods, and builds a real event only in ``wait``.
    """

    _real: asyncio.Event | None = None
    _is_set = False
    __init__ = object.__init__

    def __repr__(self) -> str:
        """Return the state, as the base does."""
        return f"<LazyEvent [{'set' if self._is_set else 'unset'}]>"

    def is_set(self) -> bool:
        """See asyncio.Event."""
        return self._is_set

    def set(self) -> None:
        """See asyncio.Event."""
        self._is_set = True
        if self._real is not None:
            self._real.set()

    def clear(self) -> None:
        """See asyncio.Event."""
        self._is_set = False
        if self._real is not None:
            self._real.clear()

    async def wait(self) -> Literal[True]:
        """See asyncio.Event."""
        if self._is_set:
            return True
        if self._real is None:
            self._real = asyncio.Event()
        return await self._real.wait()
