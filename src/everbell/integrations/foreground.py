"""Keeps a program running until a signal arrives, when its node is all that it does.

This is the main loop of ``Everbell.run``. If systemd has started the program, it is notified when
the node is ready, while the node works, and when the node stops.
"""

import asyncio
import contextlib
import logging
import os
from functools import partial

from everbell.integrations.host import Host
from everbell.telemetry.signals import catch_signals
from everbell.telemetry.systemd import Supervisor

log = logging.getLogger(__name__)


async def run_until_signal(app: Host) -> None:
    """Run the program's node until SIGTERM or SIGINT, or until the node fails."""
    stop = asyncio.Event()
    supervisor = Supervisor(os.environ)
    catch_signals(stop)
    # The stack is the outer block, so that the watchdog's task lasts until the node has shut down.
    async with contextlib.AsyncExitStack() as until_stopped, app.running():
        node = app.node
        assert node is not None
        log.info("%s is running", app.name)
        supervisor.notify("READY=1")
        failed = node.engine.failed
        watchdog = partial(supervisor.watch, node.services.clock, lambda: not failed.is_set())
        until_stopped.enter_context(node.side_tasks.running("watchdog", watchdog))

        await _wait_for_any(stop, failed)

        execution = node.services.settings.execution
        supervisor.stopping(execution.shutdown_grace, execution.kill_grace)


async def _wait_for_any(*events: asyncio.Event) -> None:
    tasks = [asyncio.create_task(event.wait()) for event in events]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()
