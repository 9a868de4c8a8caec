"""Notices that a node has due runs, but starts none of them, whatever the cause.

Alerts are runs too, so such a node would otherwise stop all jobs without a word. Runs that wait for
a limit, such as a free worker, don't count: the ledger has their cause, and their jobs report it.
"""

from __future__ import annotations

import logging

from everbell.engine.base.service import IDLE_S, Service
from everbell.engine.running.inflight import InFlight
from everbell.ports.clock import Clock

log = logging.getLogger(__name__)

CHECK_S = 5.0
STUCK_CHECKS = 12
"""They take a minute. Unlike that time, they don't pass while the process is suspended."""


class StartWatch(Service):
    """Checks the claimed runs every few seconds, and sleeps while there are none."""

    name = "starts"

    def __init__(self, clock: Clock, inflight: InFlight) -> None:
        super().__init__(clock)
        self._inflight = inflight
        self._is_idle = True
        self._starts = 0
        """The value of ``InFlight.starts`` at the last check."""
        self._checks_without_start = 0
        """How many checks in a row have found due runs, and no new start."""

    def is_stuck(self) -> bool:
        """Return whether runs have been due for a minute, and none has started in that time."""
        return self._checks_without_start >= STUCK_CHECKS and self._starts == self._inflight.starts

    def on_claimed(self) -> None:
        """Resume the checks."""
        if self._is_idle:
            self._is_idle = False
            self.wake()

    async def step(self) -> float:
        """Check once; return the seconds until the next check."""
        inflight = self._inflight
        has_started_runs = inflight.starts != self._starts
        self._starts = inflight.starts
        if has_started_runs or not inflight.has_startable():
            self._checks_without_start = 0
        else:
            self._checks_without_start += 1
        if self._checks_without_start == STUCK_CHECKS:
            log.warning("no due run has started for a minute")
        self._is_idle = inflight.is_empty()
        return IDLE_S if self._is_idle else CHECK_S
