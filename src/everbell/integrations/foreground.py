"""Keeps a program running until a signal arrives, when its node is all that it does.

This is the main loop of ``Everbell.run``. If systemd has started the program, it is notified when
the node is ready, while the node works, and when the node stops.

On SIGUSR2, the node *steps aside* for a restart: it starts nothing more, and the program continues
until its runs have ended.
"""

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import Awaitable, Callable
from functools import partial

from everbell.integrations.host import Host
from everbell.telemetry.signals import catch_restart, catch_signals
from everbell.telemetry.systemd import Supervisor
lazy from everbell.bootstrap.finishing import why_not_finishing
lazy from everbell.bootstrap.supervised_program import supervision

log = logging.getLogger(__name__)


async def run_until_signal(app: Host, stop_requests: Callable[[], Awaitable[None]]) -> None:
    """Run the program's node until a signal ends it, or until it fails.

    ``stop_requests`` ends whatever hands runs to the node, before the node steps aside.
    """
    stop = asyncio.Event()
    restart = asyncio.Event()
    supervised = supervision()
    supervisor = supervised.member.reports if supervised else Supervisor(os.environ)
    catch_signals(stop)
    if supervised or signal.getsignal(signal.SIGUSR2) is signal.SIG_DFL:  # not the program's own
        catch_restart(restart.set)
    # systemd starts the new process only when the service's main process has ended.
    would_block_restart = not supervised and "NOTIFY_SOCKET" in os.environ

    # The stack is the outer block, so that the watchdog's task lasts until the node has shut down.
    async with contextlib.AsyncExitStack() as until_stopped, app.running():
        node = app.node
        assert node is not None
        log.info("%s is running", app.name)
        settings = node.services.settings
        graces_s = (settings.execution.shutdown_grace, settings.execution.kill_grace)
        if supervised:
            supervised.member.reports.report_graces(*graces_s)
        supervisor.notify("READY=1")
        failed = node.engine.failed
        watchdog = partial(supervisor.watch, node.services.clock, lambda: not failed.is_set())
        until_stopped.enter_context(node.side_tasks.running("watchdog", watchdog))

        await _wait_for_any(stop, restart, failed)

        can_step_aside = not would_block_restart and not why_not_finishing(settings)
        if can_step_aside and not (stop.is_set() or failed.is_set()):
            await stop_requests()
            await node.step_aside(stop, until_stopped)
        supervisor.stopping(*graces_s)


async def _wait_for_any(*events: asyncio.Event) -> None:
    tasks = [asyncio.create_task(event.wait()) for event in events]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()
