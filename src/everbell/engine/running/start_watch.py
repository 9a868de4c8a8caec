"""Notices that a node has due runs, but starts none of them, whatever the cause.

Alerts are runs too, so such a node would otherwise stop all jobs without a word. Runs that wait for
a limit, such as a free worker, don't count: the ledger has their cause, and their jobs report it.
"""

import logging

from everbell.engine.base.service import IDLE_S, Service
from everbell.engine.running.inflight import InFlight
from everbell.ports.clock import Clock

log = logging.getLogger(__name__)

CHECK_S = 5.0
STUCK_S = 60.0


class StartWatch(Service):
    """Checks the claimed runs every few seconds, and sleeps while there are none."""

    name = "starts"

    def __init__(self, clock: Clock, inflight: InFlight) -> None:
        super().__init__(clock)
        self._inflight = inflight
        self._is_idle = True
        self._starts = 0
        """The value of ``InFlight.starts`` at the last check."""
        self._has_lease_gap = False
        """Whether the lease has had a gap since the last check."""
        self._stuck_s = 0.0
        """Counted in checks, so that it doesn't grow while the process is suspended."""

    def stuck_s(self) -> float:
        """Return for how long runs have been due while none has started."""
        return self._stuck_s if self._starts == self._inflight.starts else 0.0

    def on_claimed(self) -> None:
        """Resume the checks."""
        if self._is_idle:
            self._is_idle = False
            self.wake()

    def on_lease_gap(self) -> None:
        """Note a gap in the lease. With constant gaps, a node can't even claim its due runs."""
        self._has_lease_gap = True
        self.on_claimed()

    async def step(self) -> float:
        """Check once; return the seconds until the next check."""
        inflight = self._inflight
        has_started_runs = inflight.starts != self._starts
        is_hindered = self._has_lease_gap or inflight.has_startable()
        self._starts = inflight.starts
        self._has_lease_gap = False
        if is_hindered and not has_started_runs:
            self._stuck_s += CHECK_S
        else:
            self._stuck_s = 0.0
        if self._stuck_s == STUCK_S:
            log.warning("no due run has started for a minute")
        self._is_idle = inflight.is_empty() and not self._stuck_s
        return IDLE_S if self._is_idle else CHECK_S
