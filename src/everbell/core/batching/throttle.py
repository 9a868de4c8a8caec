"""Keeps a flood of queries from getting ahead of planning and claiming.

A store serves its callers in order. If a thousand runs each asked it directly, every query of the
run loop would wait behind all of them. Here they wait in front of the store instead.
"""

import asyncio
from inspect import iscoroutinefunction
from typing import Any

from everbell.ports.store import Store

CALLS_MAX = 6
"""Calls that are in the store at once. By default, a node has eight connections to PostgreSQL."""
CALLS_OF_METHOD_MAX = 4
"""The same for one method, so that a flood of one kind leaves capacity for the other kinds."""


class ThrottledStore:
    """Has the members of a store, but passes on only a few calls at a time."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._semaphore = asyncio.Semaphore(CALLS_MAX)

    def __getattr__(self, name: str) -> Any:
        """Create a method when it is first used."""
        # Ask the protocol: a wrapped store may implement a query as a plain function.
        declared = getattr(Store, name, None)
        if declared is not None and not iscoroutinefunction(declared):
            return getattr(self._store, name)  # such as a property, which needs no query

        method_semaphore = asyncio.Semaphore(CALLS_OF_METHOD_MAX)

        async def method(*args: Any, **named: Any) -> Any:
            async with method_semaphore, self._semaphore:
                return await getattr(self._store, name)(*args, **named)

        setattr(self, name, method)
        return method
