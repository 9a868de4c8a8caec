"""Waits on an event loop, in real time."""

import asyncio
import inspect


async def eventually(condition, seconds=60):
    """Return the first truthy answer of a function, which may be async."""
    async with asyncio.timeout(seconds):
        while True:
            answer = condition()
            if answer := await answer if inspect.isawaitable(answer) else answer:
                return answer
            await asyncio.sleep(0.05)
