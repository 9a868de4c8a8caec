"""Lets a node finish its runs in a restart, while a new node takes all other work."""

import asyncio
import contextlib
import logging
import os

from everbell.bootstrap.finishing import marked
from everbell.bootstrap.processes import Member
from everbell.engine.node import NodeEngine
from everbell.telemetry.logs import stop_rotating

log = logging.getLogger(__name__)


async def step_aside(
    engine: NodeEngine,
    member: Member | None,
    stop: asyncio.Event,
    directory: str | None,
    until_closed: contextlib.AsyncExitStack,
) -> None:
    """Make room for a new node, and return when the runs have ended or ``stop`` is set.

    A later stop finds this process by a mark in ``directory``, which lasts until the stack is
    closed; None = nothing would look for a mark.

    An upgrade may have replaced the files of Everbell by now, so nothing here may import any.
    """
    stop_rotating()
    engine.step_aside(os.getpid())
    if directory is not None:
        until_closed.enter_context(marked(directory))
    if member is not None:
        member.reports.detach()

    running = engine.parts.inflight.running
    log.info("stepped aside for a restart; runs to finish: %d", len(running))
    ends = (engine.finish_runs(), stop.wait(), engine.failed.wait())
    tasks: list[asyncio.Task[object]] = [asyncio.create_task(end) for end in ends]
    done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in pending:
        task.cancel()
    await asyncio.gather(*pending, return_exceptions=True)
    for task in done:
        task.result()
    if not running:
        log.info("the runs from before the restart have ended")
