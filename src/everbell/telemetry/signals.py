"""Handles SIGTERM, SIGINT, SIGHUP and SIGUSR2."""

import asyncio
import logging
import os
import signal
from collections.abc import Callable

from everbell.telemetry.logs import reopen_files

log = logging.getLogger(__name__)


def catch_signals(stop: asyncio.Event, on_stop: Callable[[], None] = lambda: None) -> None:
    """Set ``stop`` on SIGTERM and SIGINT. So does SIGHUP on a terminal; otherwise it reopens logs.

    A second SIGINT (Ctrl-C) ends the process at once; another node recovers its runs.
    SIGTERM and SIGINT also call ``on_stop``; a later call of this function replaces it.
    """
    loop = asyncio.get_running_loop()

    def shut_down() -> None:
        on_stop()
        stop.set()

    def interrupt() -> None:
        if stop.is_set():
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            os.kill(os.getpid(), signal.SIGINT)
        log.info("shutting down; press Ctrl-C again to stop at once")
        shut_down()

    loop.add_signal_handler(signal.SIGTERM, shut_down)
    loop.add_signal_handler(signal.SIGINT, interrupt)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_DFL:
        return  # under nohup
    on_hangup = stop.set if has_terminal() else reopen_files
    loop.add_signal_handler(signal.SIGHUP, on_hangup)


def catch_restart(on_restart: Callable[[], None]) -> None:
    """Call a function on SIGUSR2, which systemd sends for a restart."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, on_restart)


def has_terminal() -> bool:
    """Return whether a terminal controls this process, so that SIGHUP means that it was closed."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True
