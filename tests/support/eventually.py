"""Waits for a condition on an event loop. Without a loop, use ``processes.nodes.until``."""

import asyncio
import inspect


async def eventually(condition, within_s=20, *, poll_s=0.01):
    """Return the first truthy result of a function, which may be async.

    Raises TimeoutError after ``within_s`` of the loop's time, which may be real or virtual.
    """
    async with asyncio.timeout(within_s):
        while True:
            result = condition()
            if inspect.isawaitable(result):
                result = await result
            if result:
                return result
            await asyncio.sleep(poll_s)
