"""Lets a node shut down in order, although its host cancels the task that runs it."""

import asyncio
import contextlib
from collections.abc import Coroutine
from typing import Any

from everbell.core.libraries import loaded_module


async def finish_despite_cancellation(shutdown: Coroutine[Any, Any, None]) -> None:
    """Await a shutdown, which only a second cancellation of the calling task interrupts.

    The first one may have come before this call. If it comes during the call, it is raised when the
    shutdown has ended.
    """
    caller = asyncio.current_task()
    was_cancelled = caller is not None and caller.cancelling() > 0
    cancellation: asyncio.CancelledError | None = None
    task = asyncio.create_task(shutdown, name="everbell-shutdown")
    with _shielded_from_anyio():
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError as error:
                # `asyncio.run` cancels both tasks. Twice would keep the database from closing.
                if was_cancelled and not task.cancelling():
                    task.cancel()
                was_cancelled = True
                cancellation = error
    if cancellation is not None:
        raise cancellation
    task.result()
    # Here, an anyio scope raises the cancellation that the shield has held back.
    await asyncio.sleep(0)  # noqa: TID251 - no time passes


def _shielded_from_anyio() -> contextlib.AbstractContextManager[object]:
    """Hold back anyio's scopes, which repeat their one cancellation at every ``await``."""
    anyio = loaded_module("anyio")
    return contextlib.nullcontext() if anyio is None else anyio.CancelScope(shield=True)
