"""Reports the state of the node to systemd (``sd_notify(3)``)."""

import asyncio
import contextlib
import logging
import os
import socket
import threading
from collections.abc import Callable, Mapping

from everbell.ports.clock import Clock

log = logging.getLogger(__name__)

STOP_EXTRA_S = 30.0
"""Time for storing the last results, after the jobs have ended."""
ASIDE = "ASIDE=1"
"""A node sends this to its parent in a restart, when it has *stepped aside*: it has freed its port,
and lives on only to finish its runs."""
GRACES = "GRACES="
"""Begins a node's report of its ``shutdown_grace`` and ``kill_grace``, as in ``GRACES=30 10``."""


class Supervisor:
    """The service manager. Without NOTIFY_SOCKET nothing is sent.

    ``watchdog_s``: it restarts the node after this many seconds without a notification; 0 = never.
    """

    def __init__(self, env: Mapping[str, str]) -> None:
        self._address = env.get("NOTIFY_SOCKET", "")
        if self._address.startswith("@"):
            self._address = "\0" + self._address[1:]
        self.watchdog_s = 0.0
        is_watched = env.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        period_us = env.get("WATCHDOG_USEC", "")
        if self._address and is_watched and period_us.isascii() and period_us.isdigit():
            self.watchdog_s = int(period_us) / 1_000_000

    def notify(self, *lines: str) -> None:
        """Send assignments such as ``READY=1``. Errors are only logged."""
        if not self._address:
            return
        try:
            with socket.socket(
                socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC
            ) as connection:
                connection.setblocking(False)
                connection.sendto("\n".join(lines).encode(), self._address)
        except (OSError, ValueError) as error:
            log.warning("could not notify systemd of %s: %s", lines[0], error)

    def stopping(self, grace_s: float, kill_grace_s: float) -> None:
        """Report a shutdown, and request the time that it may take, also beyond TimeoutStopSec."""
        self.notify(
            "STOPPING=1",
            f"STATUS=shutting down; running jobs have {grace_s:g} s to finish",
            f"EXTEND_TIMEOUT_USEC={round((grace_s + kill_grace_s + STOP_EXTRA_S) * 1e6)}",
        )

    async def watch(self, clock: Clock, is_healthy: Callable[[], bool]) -> None:
        """Notify the watchdog twice per period while ``is_healthy`` returns True, until cancelled.

        It runs on the node's event loop, so that a node whose loop hangs is restarted. It must also
        run during the node's shutdown, or the watchdog would cut that short.
        """
        if not self.watchdog_s:
            # There is no watchdog to notify, so just wait to be cancelled.
            await asyncio.get_running_loop().create_future()
        while True:
            if is_healthy():
                self.notify("WATCHDOG=1")
            await clock.sleep(self.watchdog_s / 2)


class Parent(Supervisor):
    """The process that forked this node, and watches it as systemd would.

    A node has one with ``--processes``, and usually as a service (``bootstrap/processes.py``).
    """

    def __init__(self, connection: socket.socket, watchdog_s: float) -> None:
        super().__init__({})
        self._connection = connection
        self.watchdog_s = watchdog_s
        self.is_detached = threading.Event()

    def report_graces(self, grace_s: float, kill_grace_s: float) -> None:
        """Report how long a shutdown may take, to a parent that hasn't read the settings."""
        self.notify(f"{GRACES}{grace_s} {kill_grace_s}")

    def detach(self) -> None:
        """Report that this node has stepped aside: it continues when the parent exits."""
        self.is_detached.set()
        self.notify(ASIDE)

    def notify(self, *lines: str) -> None:
        """Send assignments. Nothing happens if the parent is gone."""
        with contextlib.suppress(OSError):
            self._connection.send("\n".join(lines).encode(), socket.MSG_DONTWAIT)
